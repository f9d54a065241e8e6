//! Returns free memory to the kernel. The C library's allocator keeps all that lies below a block in use, such as the 25 MB
//! in which the kernel's BTF was parsed, or what a burst of facts has needed.

use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(60);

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
