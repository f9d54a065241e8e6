//! Names of network interfaces.

use crate::model::Invalid;

/// Checks that the kernel accepts `name` for an interface (`dev_valid_name`): 1 to 15 bytes, neither `.` nor `..`, and
/// no `/`, `:` or white space. `%` is not allowed either, because it asks the kernel to choose a number.
///
/// # Errors
/// The message says what is wrong with the name.
pub fn check_ifname(name: &str) -> Result<(), Invalid> {
    let why = if name.is_empty() || name.len() > 15 {
        "it must have 1 to 15 bytes"
    } else if name == "." || name == ".." {
        "this name is reserved"
    } else if name.contains(['/', ':', '%']) || name.contains(|c: char| c.is_whitespace() || c.is_control()) {
        "it must not contain '/', ':', '%' or white space"
    } else {
        return Ok(());
    };
    Err(Invalid::new(format!("{name:?} is not a valid interface name: {why}")))
}

/// Checks that `prefix` and a digit make a valid name.
///
/// # Errors
/// As [`check_ifname`].
pub fn check_ifname_prefix(prefix: &str) -> Result<(), Invalid> {
    check_ifname(&format!("{prefix}0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_the_kernel_accepts_are_valid() {
        for good in ["eth0", "a", "fifteen-bytes-x"] {
            assert_eq!(check_ifname(good), Ok(()));
        }
        for bad in ["", ".", "..", "sixteen-bytes-xx", "a/b", "a b", "a\n", "eth%d", "eth0:1"] {
            assert!(check_ifname(bad).is_err(), "{bad:?}");
        }
    }
}
