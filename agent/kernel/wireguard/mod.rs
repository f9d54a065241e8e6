//! Reads and configures a WireGuard device: the kernel's, or that of a program in user space.

mod in_kernel;
mod in_user_space;

use anyhow::{Context as _, Result};
use overlay_api::model::TunnelKey;
use overlay_api::text::Hinted;
use overlay_core::datapath::reconcile::links::TunnelDevice;
use overlay_core::datapath::tunnel::{Device, SecretKey, Step};

pub use self::in_kernel::is_available as kernel_has_it;

/// The public key of a private one.
pub fn public_key(secret: &SecretKey) -> TunnelKey {
    TunnelKey(x25519_dalek::x25519(secret.0, x25519_dalek::X25519_BASEPOINT_BYTES))
}

/// The problem of a host on which nothing can make the device `name`.
pub fn missing(name: &str) -> Hinted {
    Hinted::new(
        "this host's kernel has no WireGuard",
        format!(
            "install the kernel's module and run `modprobe wireguard`; or, for a slower one, install wireguard-go and run \
             `systemctl enable --now overlayd-wireguard-go@{name}` (without the package: `wireguard-go {name}`)"
        ),
    )
}

/// Reads the state of a device.
///
/// # Errors
/// The device is gone, or its program does not answer.
pub fn read(device: &TunnelDevice) -> Result<Device> {
    let name = &device.name;
    let state = if device.in_user_space { in_user_space::read(name) } else { in_kernel::read(name) };
    state.with_context(|| format!("reading the WireGuard device {name}"))
}

/// Carries out these steps. Those for the device itself must come before those for its peers.
///
/// # Errors
/// The device is gone, or refuses a step. Earlier steps may have been carried out.
pub fn apply(device: &TunnelDevice, steps: &[Step]) -> Result<()> {
    let name = &device.name;
    let applied = match steps {
        [] => Ok(()),
        _ if device.in_user_space => in_user_space::apply(name, steps),
        _ => in_kernel::apply(name, steps),
    };
    applied.with_context(|| format!("configuring the WireGuard device {name}"))
}

#[cfg(test)]
mod tests {
    use overlay_api::hex;

    use super::*;

    /// Alice's keys in RFC 7748, section 6.1.
    #[test]
    fn a_public_key_is_that_of_x25519() {
        let secret = hex::decode("77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a").unwrap();
        assert_eq!(
            public_key(&SecretKey::new(secret)).to_string(),
            "8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a"
        );
    }
}
