//! The system call bpf(2), for the commands that aya lacks.

use std::io;

/// Runs a command, and returns its result: a new descriptor, or 0.
///
/// # Safety
/// `attributes` must have the layout of the command's first fields in `union bpf_attr`. Each pointer among them must be valid for
/// all that the command reads and writes there.
pub(super) unsafe fn bpf<T>(command: libc::c_long, attributes: &mut T) -> io::Result<i32> {
    // SAFETY: the attributes live until the call returns, and the caller answers for their content.
    let result =
        unsafe { libc::syscall(libc::SYS_bpf, command, std::ptr::from_mut(attributes), size_of::<T>()) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result as i32) }
}
