//! `overlayd`, the agent. It passes events to the pure core and carries out the core's decisions.
//!
//! | module | does |
//! |---|---|
//! | [`agent`] | runs one agent from start to end |
//! | [`attachments`] | keeps this node's endpoints, and checks whether their network namespaces exist |
//! | [`eventloop`] | handles requests and events one after the other, and publishes the [`state`] |
//! | [`localapi`] | serves the local API on a Unix socket |
//! | [`docker_api`] | serves the read-only part of Docker's API for the whole cluster, to proxies |
//! | `health_check` | answers the health checks of load balancers |
//! | `dashboard` | serves the dashboard and the metrics over HTTP; its folder `page` runs in the browser |
//! | `metrics` | the names of the metrics, and the bound on their series |
//! | [`member`] | runs this node's membership in a cluster: identity, intent and gossip together |
//! | [`identity`] | has the cluster's CA, the node's certificate, the join token and TLS settings |
//! | [`cluster_api`] | the API between nodes: client, server and wire format |
//! | [`intent_follower`] | follows a manager, and keeps a replica of the intent; the rest of the agent reads it there |
//! | [`managers`] | what managers do: the Raft log, admission of nodes, recovery |
//! | [`gossip`] | spreads facts between the nodes |
//! | [`encryption`] | keeps the tunnel's key, and turns encryption on and off |
//! | [`reachability`] | checks which peers VXLAN packets reach |
//! | [`doctor`] | observes this node, to find out what is wrong |
//! | [`gateway`] | what comes from the gateway address of each network: DNS, and the checks of backends |
//! | [`events`] | collects drops, flows, DNS queries and changes for those who ask |
//! | `trace` | sends one packet, and follows it through the nodes |
//! | [`granted`] | filters the announced facts by what the intent grants each node |
//! | `needs` | finds out whether this node needs a network that is to be removed |
//! | [`reconciler`] | applies the core's plans to the kernel |
//! | [`kernel`] | talks to the kernel: devices (netlink) and the data path (BPF) |
//! | [`listen`] | opens sockets at the advertised address, which may not exist yet, and removes unused Unix sockets |
//! | [`clock`] | reads the host's clocks |
//! | `limits` | limits what unauthenticated peers cost: connections, log lines, guesses of a join token |
//! | [`resolv_conf`] | tells the programs in network namespaces to use the gateways as resolvers |
//! | [`store`] | stores what must survive a restart, and migrates what earlier releases stored |
//! | [`version`] | the version of this build |
//! | [`cleanup`] | removes everything that the agent made |
//! | [`error`] | errors with hints, and errors that several requests of the local API share |

pub mod agent;
pub mod attachments;
pub mod cleanup;
pub mod clock;
pub mod cluster_api;
mod dashboard;
pub mod docker;
pub mod docker_api;
pub mod doctor;
pub mod encryption;
pub mod error;
pub mod eventloop;
pub mod events;
mod flow_growth;
pub mod gateway;
pub mod gossip;
pub mod granted;
mod health_check;
pub mod identity;
pub mod intent_follower;
pub mod kernel;
mod limits;
pub mod listen;
pub mod localapi;
pub mod managers;
pub mod member;
mod metrics;
mod needs;
pub mod reachability;
pub mod reconciler;
pub mod resolv_conf;
pub mod state;
pub mod store;
mod trace;
pub mod version;
