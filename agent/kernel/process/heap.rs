//! Returns free memory to the kernel. The C library's allocator keeps all that lies below a block in use, such as the 25 MB
//! in which the kernel's BTF was parsed, or what a burst of facts has needed.

use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(60);

/// Makes freed memory available to all threads, and returns large blocks to the kernel at once. Call it before any thread starts.
///
/// By default, glibc has up to eight arenas for each core, and once a large block was freed, it takes blocks of that size from them
/// too (mallopt(3)). Tasks move between threads, so each arena would grow to the peak of the largest task.
pub fn configure() {
    // SAFETY: mallopt(3) takes only numbers. If it refuses one, the default stays.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
        libc::mallopt(libc::M_MMAP_THRESHOLD, 1 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 2 << 20);
    }
}

/// Trims the heap now, and regularly from then on.
pub async fn keep_trimmed() {
    loop {
        // SAFETY: malloc_trim(3) takes only a number, and touches no memory that is in use.
        #[cfg(target_env = "gnu")]
        unsafe {
            libc::malloc_trim(0);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
