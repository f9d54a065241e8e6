//! What the programs remember between packets.
//!
//! | module | remembers |
//! |---|---|
//! | `flow` | flows, and how far each connection is |
//! | `flow_table` | where each flow is, and who may keep how many |
//! | `follow_up` | what is left to do for a packet's flows when it has its verdict |
//! | `fragment` | the ports of fragmented packets |
//! | `handshake` | the backends of connections that have no flow yet |
//! | `affinity` | the backend of each client with session affinity |
//! | `detour` | the way past a backend that is out on one port |
//! | `choice` | by these two and the Maglev table, the backend that a client gets without a flow |
//! | `nat` | the ports that NAT has given to flows |
//! | `port_shortage` | which connections give their ports up when nearly all are taken |
//! | `direct` | the ports of endpoints' direct connections |
//! | `sockets` | the namespaces of endpoints, in which it finds their sockets |
//! | `next_hop` | the MAC addresses of next hops |
//! | `direct_routes` | the pairs of endpoints whose TCP needs no VXLAN |
//! | `streams` | which TCP connections are busy, and which lose their segments on the direct way |
//! | `route` | the devices that the host's routes choose |
//! | `groups` | the members of multicast groups, and shared addresses |
//! | `pace` | how much work each sender has caused |
//! | `holds` | the endpoints whose SYNs go unanswered for a while |
//! | `listeners` | the ports of virtual addresses that accept IPv6 |
//! | `attempts` | what becomes of attempts to open a connection |
//! | `cache_state` | whether the entries of the cache still hold |
//! | `notes` | the counters and small tables of these modules, in one map |
//! | `events` | what the agent wants to hear of, and the flows that it has heard of |

pub mod affinity;
pub mod attempts;
pub mod cache_state;
pub mod choice;
pub mod detour;
pub mod direct;
pub mod direct_routes;
pub mod events;
pub mod flow;
pub mod flow_table;
pub mod follow_up;
pub mod fragment;
pub mod groups;
pub mod handshake;
pub mod holds;
pub mod listeners;
pub mod nat;
pub mod next_hop;
pub mod notes;
pub mod pace;
pub mod port_shortage;
pub mod route;
pub mod sockets;
pub mod streams;
pub mod xdp_sent;
