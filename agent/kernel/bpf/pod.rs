//! Views the keys and values of maps as bytes.

use aya::Pod;

pub(super) const fn bytes<T: Pod>(value: &T) -> &[u8] {
    // SAFETY: a `Pod` of the data path has no implicit padding, so all of its bytes are initialized.
    unsafe { std::slice::from_raw_parts(std::ptr::from_ref(value).cast(), size_of::<T>()) }
}

pub(super) const fn bytes_mut<T: Pod>(value: &mut T) -> &mut [u8] {
    // SAFETY: as in `bytes`, and any bytes are a valid `Pod`.
    unsafe { std::slice::from_raw_parts_mut(std::ptr::from_mut(value).cast(), size_of::<T>()) }
}

/// The value at the start of `bytes`.
pub(super) fn read<T: Pod + Default>(bytes: &[u8]) -> T {
    let mut value = T::default();
    bytes_mut(&mut value).copy_from_slice(&bytes[..size_of::<T>()]);
    value
}
