//! Where the C library looks up the names of users and groups.

/// Lets a static build ask the files in `/etc` only. For other sources, such as LDAP, the C library would load modules of
/// the host, which crash in a program that has another version of the library.
#[cfg(all(target_feature = "crt-static", target_env = "gnu"))]
pub fn use_files_only() {
    use std::ffi::{CStr, c_char, c_int};

    unsafe extern "C" {
        /// See nss.h.
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }
    let databases: [&CStr; 2] = [c"passwd", c"group"];
    for database in databases {
        // SAFETY: both texts are static, and no other thread runs yet.
        unsafe { __nss_configure_lookup(database.as_ptr(), c"files".as_ptr()) };
    }
}

/// A dynamic build uses the host's C library, whose modules fit.
#[cfg(not(all(target_feature = "crt-static", target_env = "gnu")))]
pub const fn use_files_only() {}
