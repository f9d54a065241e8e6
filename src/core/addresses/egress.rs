//! Tells users from which floating address containers leave, and which node holds it.

use overlay_api::EgressAddress;
use overlay_api::model::{Egress, Endpoint};

use super::{Overview, wanted_egress_ip};
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::Service;

/// The address that a service or a container has chosen.
pub fn describe_egress(egress: &Egress, intent: &Intent, view: &View) -> EgressAddress {
    let Ok(address) = intent.egress_address(egress) else { return EgressAddress::new(&egress.0) };
    let mut described = EgressAddress::new(address.name.as_str());
    described.ips.clone_from(&address.ips);
    // With BGP, several nodes announce it until one has claimed it.
    described.holder =
        <[String; 1]>::try_from(Overview::of(address, intent, view).nodes()).ok().map(|[holder]| holder);
    described
}

/// The address that a service has chosen, or else the one on which the labels of all its `backends` agree.
pub fn egress_of_service<'a>(
    service: &Service,
    backends: impl Iterator<Item = &'a Endpoint>,
    intent: &Intent,
) -> Option<Egress> {
    let chosen = service.options.egress.0.clone();
    let mut of_backends = backends.map(|backend| wanted_egress_ip(&[backend], intent));
    chosen.or_else(|| of_backends.next()?.filter(|first| of_backends.all(|it| it.as_ref() == Some(first))))
}
