//! The systems that a release is for, and their names in each format.

use std::{env::consts, fmt};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Platform {
    pub(crate) is_mac: bool,
    pub(crate) is_arm: bool,
}

impl Platform {
    pub(crate) const ALL: [Self; 4] = [
        Self { is_mac: false, is_arm: false },
        Self { is_mac: false, is_arm: true },
        Self { is_mac: true, is_arm: false },
        Self { is_mac: true, is_arm: true },
    ];

    pub(crate) fn host() -> Self {
        Self { is_mac: consts::OS == "macos", is_arm: consts::ARCH == "aarch64" }
    }

    /// Reads a platform's name. `host` is this machine, and `linux` is what its containers run.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        match name {
            "host" => Some(Self::host()),
            "linux" => Some(Self { is_mac: false, ..Self::host() }),
            _ => Self::ALL.into_iter().find(|platform| platform.to_string() == name),
        }
    }

    /// The processor, as Rust and Linux name it.
    pub(crate) fn machine(self) -> &'static str {
        if self.is_arm { "aarch64" } else { "x86_64" }
    }

    /// The processor, as Debian and images name it.
    pub(crate) fn architecture(self) -> &'static str {
        if self.is_arm { "arm64" } else { "amd64" }
    }

    pub(crate) fn system(self) -> &'static str {
        if self.is_mac { "macos" } else { "linux" }
    }

    pub(crate) fn triple(self) -> String {
        let system = if self.is_mac { "apple-darwin" } else { "unknown-linux-gnu" };
        format!("{}-{system}", self.machine())
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.system(), self.machine())
    }
}
