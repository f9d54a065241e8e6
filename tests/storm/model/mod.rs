//! A model of the manual. It says what must hold, and never asks the cluster or uses the product's code.
//!
//! A limit that the manual states is its only excuse for a packet. If the storm fails although the product is right, the manual
//! gets that limit first, and the model second.
//!
//! | module | contents |
//! |---|---|
//! | [`names`], [`config`] | the things that a storm has, and what the operator asks for |
//! | [`state`] | [`Model`]: the versions that each node may have, and the containers |
//! | [`faults`] | where the faults are, and how long they last |
//! | [`probe`] | the connections that are tried |
//! | [`reach`], [`policies`], [`bans`], [`sources`], [`dns`] | who reaches whom, from which address, and by which name |
//! | [`sessions`] | what becomes of open connections |
//! | [`harm`] | whom `doctor` may name |

mod answer;
mod bans;
mod config;
mod dns;
mod faults;
mod harm;
mod names;
mod policies;
mod probe;
mod reach;
mod sessions;
mod sources;
mod state;

pub(crate) use answer::Answer;
pub(crate) use bans::Ban;
pub(crate) use config::{Config, Member, Peer, Policy, PortMode, Rule, Selector, Service};
pub(crate) use faults::{Faults, Outage};
pub(crate) use harm::{HARM_MEMORY, Victim};
pub(crate) use names::{
    Addresses, Availability, BRIDGE_HOST, BRIDGED, Constraint, ContainerId, Family, Floating, Host, LEVEL,
    NetworkName, PORT, PolicyName, Protocol, ReturnPath, ServiceName, Tier, Visitor, Zone,
};
pub(crate) use probe::{Client, Probe, Server, Target};
pub(crate) use sessions::{EPHEMERAL_TIMEOUT, Fate, GRACE_PERIOD, PATIENT_RESET_AFTER};
pub(crate) use state::{Container, LockedOut, Model};
