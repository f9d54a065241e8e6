//! Tests of the data path in a real kernel. The *golden packets* run through each program with `BPF_PROG_TEST_RUN`, and
//! the tests compare every byte of the result. Other tests send real traffic between two nodes.
//!
//! The tests need root. Each test works in network and mount namespaces of its own, which disappear with it.
#![cfg(test)]

mod age;
mod cache;
mod flow_table;
mod forgery;
mod frames;
mod full_flow_table;
mod golden_affinity;
mod golden_echo;
mod golden_endpoint;
mod golden_fragments;
mod golden_gateway;
mod golden_host;
mod golden_icmp_error;
mod golden_mesh;
mod golden_mss;
mod golden_multicast;
mod golden_next_hop;
mod golden_snat;
mod golden_translation;
mod golden_tunnel;
mod golden_underlay;
mod golden_vip;
mod golden_xdp;
mod golden_xdp_reply;
mod growth;
mod lab;
mod lifecycle;
mod netns;
mod node;
mod observer;
mod reuse;
mod scratch;
mod service_counters;
mod service_tables;
mod services;
mod tcp_life;
mod traffic;
mod truncation;
