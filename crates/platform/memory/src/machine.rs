//! What the system reports of the memory that this process may use, and uses.

#[cfg(not(target_os = "macos"))]
mod linux;
#[cfg(target_os = "macos")]
mod macos;

#[cfg(not(target_os = "macos"))]
pub use linux::{limit, resident};
#[cfg(target_os = "macos")]
pub use macos::{limit, resident};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_and_limit_are_reported_in_bytes() {
        assert!((1 << 19..limit().unwrap()).contains(&resident().unwrap()));
    }
}
