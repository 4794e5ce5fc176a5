//! How to run a first workflow, in the user's programming language. A namespace without workflows shows this.

use maud::{Html, html};

use crate::{
    frame::{Parts, Screen, SidebarEntry},
    paths::Address,
    pieces::{mark::Mark, text},
    visit::Visit,
};

/// The SVG path of the bridge drawing above the title.
const BRIDGE: &str = "M0 84.5h640M20 84Q320 -68 620 84M50 84V69.6M80 84V56.6M110 84V45.2M140 84V35.4M170 84V27.0\
M200 84V20.2M230 84V14.8M260 84V11.0M290 84V8.8M320 84V8.0M350 84V8.8M380 84V11.0M410 84V14.8M440 84V20.2\
M470 84V27.0M500 84V35.4M530 84V45.2M560 84V56.6M590 84V69.6";
/// The placeholder for the server's address in the example programs.
const ADDRESS: &str = "127.0.0.1:7233";
/// The placeholder for the namespace in [`Sdk::named`].
const NAMESPACE: &str = "NAMESPACE";

/// The quickstart for one SDK language.
struct Sdk {
    /// The SDK language's name in URLs.
    key: &'static str,
    name: &'static str,
    /// The title and text of each quickstart step. If a step shows a source file, its title ends with the file name.
    steps: &'static [(&'static str, &'static str)],
    /// Text replacements that make the programs use a namespace other than the default.
    named: &'static [(&'static str, &'static str)],
}

const SDKS: [Sdk; 6] = [
    Sdk {
        key: "python",
        name: "Python",
        steps: &[
            ("Install the SDK", "pip install temporalio"),
            ("Save this as hello.py", include_str!("../../assets/hello/hello.py")),
            ("Run it", "python hello.py"),
        ],
        named: &[("\")\n    async with", "\", namespace=\"NAMESPACE\")\n    async with")],
    },
    Sdk {
        key: "typescript",
        name: "TypeScript",
        steps: &[
            (
                "Install the SDK",
                "npm init -y && npm pkg set type=module\n\
                 npm install tsx @temporalio/client @temporalio/worker @temporalio/workflow",
            ),
            ("Save this as workflows.ts", include_str!("../../assets/hello/workflows.ts")),
            ("Save this as hello.ts", include_str!("../../assets/hello/hello.ts")),
            ("Run it", "npx tsx hello.ts"),
        ],
        named: &[
            ("  workflowsPath", "  namespace: 'NAMESPACE',\n  workflowsPath"),
            ("{ connection }", "{ connection, namespace: 'NAMESPACE' }"),
        ],
    },
    Sdk {
        key: "go",
        name: "Go",
        steps: &[
            ("Create a module", "go mod init hello"),
            ("Save this as main.go", include_str!("../../assets/hello/main.go")),
            ("Install the SDK, and run it", "go mod tidy && go run ."),
        ],
        named: &[("\"})\n\tif err", "\", Namespace: \"NAMESPACE\"})\n\tif err")],
    },
    Sdk {
        key: "java",
        name: "Java",
        steps: &[
            ("Save this as pom.xml", include_str!("../../assets/hello/pom.xml")),
            (
                "Save this as src/main/java/Hello.java",
                include_str!("../../assets/hello/Hello.java"),
            ),
            ("Run it", "mvn -q compile exec:java"),
        ],
        named: &[
            (
                "newInstance(service);",
                "newInstance(\n        service, WorkflowClientOptions.newBuilder().setNamespace(\"NAMESPACE\").build());",
            ),
            (
                "import io.temporal.client.WorkflowOptions;",
                "import io.temporal.client.WorkflowClientOptions;\nimport io.temporal.client.WorkflowOptions;",
            ),
        ],
    },
    Sdk {
        key: "dotnet",
        name: ".NET",
        steps: &[
            (
                "Create a project, and install the SDK",
                "dotnet new console -o hello && cd hello\ndotnet add package Temporalio",
            ),
            ("Save this as Program.cs", include_str!("../../assets/hello/Program.cs")),
            ("Run it", "dotnet run"),
        ],
        named: &[("\"));\nusing var", "\") { Namespace = \"NAMESPACE\" });\nusing var")],
    },
    Sdk {
        key: "ruby",
        name: "Ruby",
        steps: &[
            ("Install the SDK", "gem install temporalio"),
            ("Save this as hello.rb", include_str!("../../assets/hello/hello.rb")),
            ("Run it", "ruby hello.rb"),
        ],
        named: &[("'default'", "'NAMESPACE'")],
    },
];

impl Sdk {
    /// Fills the server's address and the namespace into the text of a quickstart step.
    fn text(&self, step: &str, address: &str, namespace: &str) -> String {
        let text = step.trim_end().replace(ADDRESS, address);
        if namespace == "default" {
            return text;
        }
        let named = |text: String, (from, to): &(&str, &str)| {
            text.replace(from, &to.replace(NAMESPACE, namespace))
        };
        self.named.iter().fold(text, named)
    }
}

/// The "Start a worker" page, which shows the quickstart to users whose queues lack workers.
pub(super) fn worker(visit: &Visit, namespace: &str, sdk: &str) -> Screen {
    let queues = Address::within(namespace, &["queues"]).get();
    let main = html! {
        div.first {
            div.back { p { a.link href=(queues) { "Task queues" } } }
            h1 { "Start a worker" }
            p.soft {
                "A worker polls one queue. This program has one for the queue " b { "hello" }
                ", and starts a first workflow there."
            }
            (steps(&visit.grpc_address(), namespace, "worker", sdk))
        }
    };
    Screen::new("Start a worker", SidebarEntry::Queues, main)
}

/// The quickstart page of a namespace without workflows. `sdk` is the key of the chosen language.
pub(super) fn screen(visit: &Visit, namespace: &str, sdk: &str) -> Screen {
    let main = draw(&visit.grpc_address(), namespace, sdk);
    let screen = Screen::new("Executions", SidebarEntry::Executions, main).live(Parts::default());
    Screen { form: "first", ..screen }
}

/// Draws the quickstart's steps in the chosen language. `page` is the path segment that the language tabs link to.
fn steps(address: &str, namespace: &str, page: &str, sdk: &str) -> Html {
    let sdk = SDKS.iter().find(|known| known.key == sdk).unwrap_or(&SDKS[0]);
    html! {
        nav.tabs aria-label="Language" {
            @for known in &SDKS {
                a href=(Address::within(namespace, &[page]).with("sdk", known.key).get())
                    aria-current=[(known.key == sdk.key).then_some("page")] { (known.name) }
            }
        }
        ol.steps {
            @for (title, text) in sdk.steps {
                @let text = sdk.text(text, address, namespace);
                li { h2 { (title) } div.cmd { pre { (text) } (text::copy(&text, "this step")) } }
            }
        }
    }
}

fn draw(address: &str, namespace: &str, sdk: &str) -> Html {
    html! {
        div.first {
            svg.bridge viewBox="0 0 640 88" aria-hidden="true" { path d=(BRIDGE) {} }
            h1 { "No workflows yet" }
            p.soft { "Run a first workflow in a minute. This page shows it as soon as it starts." }
            (steps(address, namespace, "workflows", sdk))
            p.until {
                (Mark::Waits.silent())
                span { "Waiting for a first workflow at " b { (address) } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quickstart_programs_contain_server_address() {
        for sdk in &SDKS {
            let html = draw("[::1]:9", "default", sdk.key).into_string();
            assert!(html.contains("[::1]:9") && !html.contains(ADDRESS), "{}", sdk.name);
            assert!(!html.contains(NAMESPACE));
        }
    }

    #[test]
    fn quickstart_programs_contain_non_default_namespace() {
        for sdk in &SDKS {
            let text = |namespace: &str| -> String {
                sdk.steps.iter().map(|(_, text)| sdk.text(text, ADDRESS, namespace)).collect()
            };
            assert_eq!(
                text("shop").matches("shop").count(),
                text("default").matches("shop").count() + namespace_mentions(sdk)
            );
        }
    }

    /// How many times an SDK's example must mention its namespace.
    fn namespace_mentions(sdk: &Sdk) -> usize {
        if sdk.key == "typescript" { 2 } else { 1 }
    }
}
