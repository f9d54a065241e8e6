//! Pods of containerd, which a Kubernetes node starts through the Container Runtime Interface (CRI).

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper_util::rt::{TokioExecutor, TokioIo};
use overlay_harness::{ExternalNetwork, Lab, Machine, System, Topology, eventually};
use tokio::net::UnixStream;

use super::quick_start::{PAGE, QuickStart, expect_page, wait_for_network, write};
use crate::steps::TIMEOUT;

/// The image of the container that keeps a pod's namespaces is a web server here. The machine lets nobody set CPU shares and OOM
/// scores, as containerd wants to.
const PREPARE: &str = r#"
    docker save nginx >/tmp/nginx.tar
    ctr --namespace k8s.io image import /tmp/nginx.tar
    ctr --namespace k8s.io image tag docker.io/library/nginx:latest localhost/pause:1
    printf '%s\n' '#!/bin/sh' 'sed -i "s/\"cpu\":{[^}]*}/\"cpu\":{}/" config.json' 'exec runc "$@"' >/usr/local/bin/runc-here
    chmod +x /usr/local/bin/runc-here
    cat >/etc/containerd/config.toml <<END
version = 3
[plugins."io.containerd.cri.v1.images".pinned_images]
sandbox = "localhost/pause:1"
[plugins."io.containerd.cri.v1.runtime"]
restrict_oom_score_adj = true
[plugins."io.containerd.cri.v1.runtime".cni]
bin_dirs = ["/usr/lib/cni"]
[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc.options]
BinaryName = "/usr/local/bin/runc-here"
END
    systemctl restart containerd docker"#;

#[test]
fn a_pod_joins_the_network_and_publishes_a_port() {
    Lab::run(Topology::of(2), |lab| {
        let external = ExternalNetwork::of(lab)?;
        let machines = Machine::cluster::<2>(lab, System::Sid)?;
        let [n1, n2] = &machines;
        n1.run("overlayctl network create mynet")?;
        wait_for_network(&machines, "mynet")?;
        let document = QuickStart::read("docs/how-to/runtimes.md", "## CNI")?;
        write(n2, "/etc/cni/net.d/10-mynet.conflist", document.blocks("json")[0])?;
        n2.run(PREPARE)?;

        // The messages are those of `runtime/v1/api.proto`.
        let metadata = [text(1, "pod1"), text(2, "uid1"), text(3, "default")].concat();
        let port = [number(2, 80), number(3, 8080)].concat();
        let config = [field(1, &metadata), text(3, "/tmp"), field(5, &port), field(8, &[])].concat();
        let id = eventually("containerd starts the pod", TIMEOUT, || {
            call(n2, "RunPodSandbox", &field(1, &config))
        })?;
        eventually("the pod has the page", TIMEOUT, || {
            let page = n1.run("docker run --rm --network mynet busybox wget -qO- -T 3 http://pod1/")?;
            ensure!(page == PAGE, "{page}");
            Ok(())
        })?;
        expect_page(&external, n2)?;

        let metadata = [text(1, "pod1"), text(2, "uid2"), text(3, "shop")].concat();
        let config = [field(1, &metadata), text(3, "/tmp"), field(8, &[])].concat();
        let namesake = call(n2, "RunPodSandbox", &field(1, &config))?;
        eventually("the pod of another namespace answers", TIMEOUT, || {
            n1.run("docker run --rm --network mynet busybox wget -qO- -T 3 http://pod1.shop/")
        })?;

        // The answer has the pod's id in the field in which the request wants it.
        for id in [id, namesake] {
            call(n2, "StopPodSandbox", &id)?;
        }
        ensure!(n2.run("overlayctl endpoint ls --local -q")?.is_empty());
        Ok(())
    });
}

/// Calls containerd as a kubelet does: with gRPC.
fn call(machine: &Machine, method: &str, message: &[u8]) -> Result<Vec<u8>> {
    let socket = machine.path("/run/containerd/containerd.sock")?;
    let mut body = vec![0];
    body.extend(u32::try_from(message.len())?.to_be_bytes());
    body.extend(message);
    let request = Request::post(format!("http://localhost/runtime.v1.RuntimeService/{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Full::new(Bytes::from(body)))?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let stream = TokioIo::new(UnixStream::connect(socket).await?);
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await?;
        tokio::spawn(connection);
        let response = sender.send_request(request).await?;
        let headers = response.headers().clone();
        let answer = response.into_body().collect().await?;
        let status = answer.trailers().unwrap_or(&headers);
        ensure!(status.get("grpc-status").is_some_and(|status| status == "0"), "{method}: {status:?}");
        let answer = answer.to_bytes();
        Ok(answer.get(5..).context("no message")?.to_vec())
    })
}

/// A field of a message: a text, or another message.
fn field(number: u8, value: &[u8]) -> Vec<u8> {
    let length = u8::try_from(value.len()).expect("the messages here are short");
    // From 128 on, a length has two bytes.
    let length = if length < 128 { vec![length] } else { vec![length, 1] };
    [vec![number << 3 | 2], length, value.to_vec()].concat()
}

fn text(field_number: u8, value: &str) -> Vec<u8> {
    field(field_number, value.as_bytes())
}

fn number(field_number: u8, value: u16) -> Vec<u8> {
    let [low, high] = [value & 0x7f, value >> 7].map(|part| u8::try_from(part).expect("at most 14 bits"));
    vec![field_number << 3, low | 0x80, high]
}
