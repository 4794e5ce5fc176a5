use super::*;
use crate::{files, root, testing::inventory::files_below};

const TIDY: &str = "--workspace --test=tidy";

fn inventory() -> Inventory {
    let python = [
        ("benches/test_counts.py", ""),
        ("chaos/test_chaos.py", ""),
        ("ci/test_imports.py", ""),
        ("ci/test_wording.py", ""),
        ("cli/test_apply.py", r#"(ROOT / "docs/guides/apply.md").read_text()"#),
        ("cli/test_sql.py", "# See docs/guides/apply.md."),
        ("cluster/test_health.py", r#"get(f"{http}/ui/cluster")"#),
        ("cluster/test_split.py", ""),
        ("differential/test_differential.py", ""),
        ("examples/test_examples.py", ""),
        ("examples/test_tutorial.py", ""),
        ("page/test_page.py", ""),
        ("security/test_access.py", ""),
        ("tenants/test_wall_rpcs.py", ""),
    ];
    let packages = ["everspan-meta", "everspan-server", "everspan-sim", "everspan-tests", "xtask"];
    Inventory {
        python: python.map(|(file, source)| (file.to_owned(), source.to_owned())).into(),
        packages: packages.map(str::to_owned).into(),
    }
}

fn selection(paths: &[&str], inventory: &Inventory) -> Selection {
    match select(paths.iter().copied(), inventory) {
        Affected::Only(selection) => selection,
        everything => panic!("{everything:?}"),
    }
}

/// Checks the arguments of pytest and of each cargo command, without the prefix of package names.
#[track_caller]
fn assert_runs(paths: &[&str], pytest: &str, cargo: &[&str]) {
    let inventory = inventory();
    let selection = selection(paths, &inventory);
    assert_eq!(selection.python_paths(&inventory).join(" "), pytest, "{paths:?}");
    let commands = selection
        .cargo_commands()
        .into_iter()
        .map(|arguments| arguments.join(" ").replace("--package=", "").replace("everspan-", ""));
    assert_eq!(Vec::from_iter(commands), cargo, "{paths:?}");
}

#[test]
fn document_without_readers_selects_only_the_checks_of_all_documents() {
    for path in
        ["docs/internals/formats.md", "docs/images/a.png", "crates/README.md", "tests/README.md"]
    {
        assert_runs(&[path], "ci/test_wording.py", &[TIDY, "server xtask"]);
    }
}

#[test]
fn document_selects_tests_that_read_it_but_not_those_that_cite_it() {
    let (cargo, with_cli) = ([TIDY, "server xtask"], [TIDY, "cli server xtask"]);
    assert_runs(&["docs/guides/apply.md"], "ci/test_wording.py cli/test_apply.py", &with_cli);
    assert_runs(&["README.md"], "ci/test_wording.py examples/test_tutorial.py", &cargo);
    assert_runs(&["docs/reference/commands.md"], "ci/test_wording.py", &with_cli);
}

#[test]
fn python_test_file_selects_itself_and_the_source_checks() {
    assert_runs(&["tests/cli/test_sql.py"], "ci/ cli/test_sql.py", &[TIDY]);
}

#[test]
fn deleted_python_test_file_is_not_passed_to_pytest() {
    assert_runs(&["tests/cli/test_deleted.py"], "ci/", &[TIDY]);
}

#[test]
fn recording_selects_the_differential_tests() {
    assert_runs(&["tests/differential/expected/a.json"], "ci/ differential/", &[TIDY]);
}

#[test]
fn coverage_table_selects_only_tidy() {
    assert_runs(&["tests/coverage.toml"], "", &[TIDY]);
}

#[test]
fn rust_test_file_selects_its_crate_and_the_source_checks() {
    for file in [
        "tests/a.rs",
        "tests/golden/a.v1.hex",
        "src/a/tests.rs",
        "src/a_tests.rs",
        "src/a/tests/b.rs",
    ] {
        assert_runs(&[&format!("crates/cluster/meta/{file}")], "ci/", &["meta server tests"]);
    }
    for path in ["tests/rust/tests/tidy.rs", "crates/server/tests/process.rs"] {
        assert_runs(&[path], "ci/", &["server tests"]);
    }
}

#[test]
fn simulator_source_selects_its_crate_and_the_source_checks() {
    assert_runs(&["crates/programs/sim/src/lib.rs"], "ci/", &["server sim tests"]);
}

#[test]
fn benchmark_source_selects_chaos_tests_only_if_it_is_part_of_their_load_generator() {
    assert_runs(&["benches/src/load.rs"], "benches/ chaos/ ci/", &["benches server tests"]);
    assert_runs(&["benches/sdk/rate.py"], "benches/ ci/", &[TIDY]);
}

#[test]
fn web_source_selects_its_folders_and_other_tests_that_request_the_web_ui() {
    let pytest = "ci/ cluster/test_health.py page/ security/ tenants/";
    assert_runs(&["crates/services/web/assets/everspan.js"], pytest, &["server tests web"]);
}

#[test]
fn several_files_select_the_union_of_their_tests_once() {
    let paths = ["docs/guides/apply.md", "tests/cli/test_sql.py", "crates/programs/sim/src/lib.rs"];
    assert_runs(&paths, "ci/ cli/", &["cli server sim tests xtask"]);
}

#[test]
fn server_code_shared_test_code_or_unknown_path_selects_everything() {
    for path in [
        "crates/cluster/meta/src/lib.rs",
        "crates/cluster/meta/src/contests.rs",
        "crates/cluster/meta/src/help.md",
        "crates/server/src/main.rs",
        "crates/server/src/tests/a.rs",
        "crates/programs/sim/Cargo.toml",
        "benches/Cargo.toml",
        "Cargo.lock",
        "tests/conftest.py",
        "tests/cli/command.py",
        "tests/differential/driver.py",
        "tests/support/harness.py",
        "tests/support/test_data.py",
        "tests/rust/src/bin/damage.rs",
        "xtask/src/main.rs",
        "examples/python/hello.py",
        "docs.txt",
    ] {
        let affected = select(["README.md", path], &inventory());
        assert_eq!(affected, Affected::Everything { cause: path.into() });
    }
}

#[test]
fn omitted_tests_are_listed_by_folder_and_crate() {
    let inventory = inventory();
    assert_eq!(
        selection(&["docs/guides/apply.md"], &inventory).describe_omitted(&inventory),
        "\n  all Python tests in: benches/, chaos/, cluster/, differential/, examples/, page/, security/, tenants/\
         \n  the other Python tests in: ci/, cli/\
         \n  the Rust tests of: meta, sim, tests/rust (except tidy)"
    );
}

// The tests below compare the rules with the checkout.

#[test]
fn tests_and_packages_that_rules_name_exist() {
    let inventory = Inventory::read().unwrap();
    let documents = RUST_READERS.iter().chain(&INDIRECT_READERS).map(|(document, _)| *document);
    let sources = [
        "benches/src",
        "crates/programs/sim/src",
        "crates/services/web/src",
        "tests/rust/tests/tidy.rs",
    ];
    for path in documents.chain(sources) {
        assert!(root().join(path).exists(), "{path}");
        let Rule { prefixes, packages, .. } = rule(path).unwrap();
        for prefix in prefixes {
            assert!(inventory.python.keys().any(|file| file.starts_with(prefix)), "{prefix}");
        }
        assert!(packages.iter().all(|name| inventory.packages.contains(name)), "{packages:?}");
    }
}

/// The string literals that consist of the path of a Markdown file.
fn markdown_paths(source: &str) -> impl Iterator<Item = &str> {
    source.split('"').filter(|text| text.ends_with(".md") && !text.contains([' ', '\n', '*']))
}

#[test]
fn every_python_test_that_reads_a_document_is_selected_by_it() {
    let inventory = Inventory::read().unwrap();
    // `INDIRECT_READERS` covers these.
    let readme_readers = ["tests/deploy/readme_client.py", "tests/examples/test_examples.py"];
    for path in files_below("tests").unwrap().iter().filter(|path| path.ends_with(".py")) {
        let source = files::read(path).unwrap();
        let imports_readme =
            source.contains("from readme_client import") && python_test_file(path).is_some();
        let named = markdown_paths(&source).filter(|document| {
            *document != "README.md" || !readme_readers.contains(&path.as_str())
        });
        for document in named.chain(imports_readme.then_some("README.md")) {
            let selected = selection(&[document], &inventory).python;
            assert!(
                python_test_file(path).is_some_and(|file| selected.contains(file)),
                "{path} reads {document}: update INDIRECT_READERS, or name the whole path in the test file"
            );
        }
    }
}

#[test]
fn every_crate_that_reads_a_document_is_selected_by_it() {
    for path in files_below("crates").unwrap().iter().filter(|path| path.ends_with(".rs")) {
        let source = files::read(path).unwrap();
        for document in markdown_paths(&source).filter(|document| document.contains("../")) {
            let document = document.trim_start_matches(['.', '/']);
            let package = format!("everspan-{}", path.split('/').nth(2).unwrap());
            assert!(
                RUST_READERS.contains(&(document, &package)),
                "{path} reads {document}: add it to RUST_READERS"
            );
        }
    }
}

#[test]
fn no_package_depends_on_the_simulator_or_the_benchmarks() {
    let crates =
        files_below("crates").unwrap().into_iter().filter(|path| path.ends_with("/Cargo.toml"));
    for path in crates.chain(["tests/rust/Cargo.toml".into(), "benches/Cargo.toml".into()]) {
        let manifest = files::read(&path).unwrap();
        for name in ["everspan-sim", "everspan-benches"] {
            assert!(!manifest.contains(&format!("\n{name}")), "{path} uses {name}: update `rule`");
        }
    }
}
