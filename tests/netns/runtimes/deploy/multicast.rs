//! The labels of a Compose file's network give real containers of Docker multicast and a shared address.

use overlay_harness::eventually;

use super::Stage;
use crate::steps::TIMEOUT;

const FILE: &str = r#"
networks:
  default:
    labels: {overlay.multicast: "true", overlay.shared-addresses: 10.7.0.250=lb}
    ipam: {config: [subnet: 10.7.0.0/24]}
x-common: &common
  image: busybox
  init: true
  cap_add: [NET_ADMIN]
  command: httpd -f -h /etc
services:
  lb:
    <<: *common
    labels: [overlay.service=lb]
    sysctls: {net.ipv4.icmp_echo_ignore_broadcasts: 0}
    deploy: {placement: {constraints: [node.role==worker]}}
  client:
    <<: *common
    labels: [overlay.publsh=80:80]
    deploy: {placement: {constraints: [node.role==manager]}}
"#;

#[test]
fn containers_on_two_hosts_hear_broadcasts_and_use_a_shared_address() {
    Stage::run(|stage| {
        stage.write("compose.yaml", FILE)?;
        stage.expect("compose up", &["shop is deployed"])?;
        stage.expect("compose up", &["shop is up to date"])?;
        for group in ["10.7.0.255", "224.0.0.1"] {
            let ping = format!("compose exec client ping -c 1 -W 1 {group}");
            eventually("the other host's container answers", TIMEOUT, || stage.sh(&ping))?;
        }
        stage.sh("compose exec lb ip address add 10.7.0.250/32 dev eth0")?;
        stage.sh("compose exec client wget -T 5 -qO- 10.7.0.250/hostname")?;
        stage.expect("overlayctl status", &[r#"did you mean "overlay.publish"?"#])
    });
}
