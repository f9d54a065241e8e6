//! Tests that take more than half a minute each: `make test-long`.

mod absent_agents;
mod ansible;
mod churn;
mod convergence;
mod deploys;
mod disruption;
mod distance;
mod earlier_programs;
mod firewalls;
mod flow_growth;
mod monitoring;
mod names;
mod new_addresses;
mod partition;
mod replaced_managers;
mod restores;
mod snapshots;
mod syn_flood;
mod takeover;
mod tracing;
mod transfers;
mod upgrade;
