//! A server outside that allows only the floating address, and a container on each host that calls it five times a second.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_harness::{ExternalNetwork, Machine, eventually, socket};

use crate::stage::{FLOATING_ADDRESS, TIMEOUT};

const PORT: u16 = 8444;

/// The source addresses of the calls, each with the host that it has named.
type Calls = BTreeSet<(IpAddr, String)>;

pub(crate) struct Partner(Arc<Mutex<Calls>>);

impl Partner {
    /// Starts the server, and the containers, which also start at each boot.
    pub(crate) fn start(hosts: &[Machine], network: &str, outside: &ExternalNetwork) -> Result<Self> {
        let (partner, listener) =
            (Self(Arc::default()), outside.client().run(|| socket::listen((Ipv4Addr::UNSPECIFIED, PORT)))?);
        let calls = Self(Arc::clone(&partner.0));
        std::thread::spawn(move || {
            while let Ok((mut call, source)) = listener.accept() {
                let mut host = String::new();
                call.set_read_timeout(Some(Duration::from_secs(1)))
                    .and_then(|()| call.read_to_string(&mut host))
                    .ok();
                calls.lock().insert((source.ip(), host.trim().to_owned()));
            }
        });
        for host in hosts {
            let call = format!("echo {} >/dev/tcp/{}/{PORT}", host.name(), outside.address(false));
            host.run(&format!(
                "docker run --detach --init --restart always --network {network} --label overlay.egress=front application \
                 bash -c 'while true; do timeout 1 bash -c \"{call}\"; sleep 0.2; done'"
            ))?;
        }
        Ok(partner)
    }

    /// No call has ever come from another address, and each host's container still gets through.
    pub(crate) fn expect_one_source(&self, hosts: &[Machine]) -> Result<()> {
        self.lock().retain(|(source, _)| *source != FLOATING_ADDRESS);
        eventually("each host's container calls the partner", TIMEOUT, || {
            let calls = self.lock();
            ensure!(hosts.iter().all(|host| calls.iter().any(|(_, name)| name == host.name())), "{calls:?}");
            Ok(())
        })?;
        let calls = self.lock();
        ensure!(
            calls.iter().all(|(source, _)| *source == FLOATING_ADDRESS),
            "the partner has seen {calls:?}"
        );
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Calls> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
