//! A worker decides nothing for other hosts, and gets no secret of their services.

use super::record::deploy;
use super::*;

fn tagged(layer: &str, day: u8) -> Image {
    image(layer, json!({"Id": layer, "Metadata": {"LastTagTime": format!("2026-01-{day:02}T00:00:00Z")}}))
}

#[test]
fn a_workers_tag_counts_only_for_a_service_that_runs_nowhere_else() {
    let everywhere = json!({"mode": "global"});
    for (placement, tagger, changes) in
        [(on(1), 3, ""), (on(2), 3, ""), (everywhere, 2, ""), (on(2), 2, "web~@2"), (on(2), 1, "web~@2")]
    {
        let mut stage = Stage::new(json!({"web": {"deploy": placement}}));
        (1..=3).for_each(|n| _ = stage.host(n).images.insert("app".into(), tagged("good", 1)));
        stage.cluster.digests = deploy(&mut stage).images;
        stage.host(tagger).images.insert("app".into(), tagged("experiment", 2));
        assert_eq!(stage.up(), changes, "{placement}, tagged on {tagger}");
    }
}

#[test]
fn a_worker_supplies_only_the_image_whose_digest_the_managers_have() {
    for (layer, source) in [
        ("good", ImageSource::Copy { from: Holder::Host(1), digest: None }),
        ("experiment", ImageSource::Registry),
    ] {
        let mut stage = Stage::new(json!({"web": {"deploy": on(2)}}));
        stage.host(2).images.insert("app".into(), tagged("good", 1));
        stage.cluster.digests = deploy(&mut stage).images;
        stage.host(2).images.insert("app".into(), tagged(layer, 2));
        stage.set("web", "deploy", on(1));
        assert_eq!(stage.with_plan(|_, plan| plan.services[0].hosts[&0].image.clone()).unwrap(), source);
    }
}

/// A deployed project with `db` on the manager and `web` on the second host, its unsealed history, and the hosts' files.
fn released(seed: &str) -> (Stage, History, [String; 3]) {
    let mut stage = Stage::new(json!({
        "db": {"deploy": on(1), "environment": {"A": "sesame-1"}, "labels": {"auth": "sesame-2"}, "configs": [{"source": "conf"}], "secrets": [{"source": "key"}]},
        "web": {"deploy": on(2), "command": ["serve"]},
    }));
    stage.document["configs"] = json!({"conf": {"content": "sesame-3"}});
    stage.document["secrets"] = json!({"key": {"environment": "KEY"}});
    stage.document["x-common"] = "sesame-4".into();
    let hosts = &stage.cluster.hosts;
    let released = stage.with_plan(|project, plan| {
        let mut part = ReleasePart::new(project, &stage.cluster, plan);
        part.variables.insert("KEY".into(), "sesame-5".into());
        let [_, done] = History::default().around_up(hosts, plan, &[].into(), part);
        let files = [0, 1, 2].map(|host| {
            json!(done.clone().sealed(seed).for_host(hosts, host, None, &[plan], seed)).to_string()
        });
        (done, files)
    });
    let (history, files) = released.unwrap();
    let mut record = deploy(&mut stage);
    record.histories.insert(history.serial, history.clone().sealed(seed).digest());
    store_record(&mut stage.cluster.hosts, record);
    (stage, history, files)
}

/// Whether a rollback to the current release changes a container, or why it is refused.
fn roll_back(stage: &Stage, files: &[String; 3]) -> Result<bool, String> {
    let files: [StoredHistory; 3] = files.each_ref().map(|file| serde_json::from_str(file).unwrap());
    let hosts = &stage.cluster.hosts;
    let (history, _) = History::gather("shop", hosts, &files.each_ref().map(Some), "another seed");
    let part = &history.releases().next().ok_or("no release")?.parts[0];
    let (project, options) =
        (part.project().unwrap(), UpOptions { services: part.services(), ..UpOptions::default() });
    let plan = plan(&project, &stage.cluster, &options).unwrap();
    check_origin(part, hosts, &plan, &options.removed).map_err(|refusal| refusal.cause)?;
    Ok(plan.services.iter().any(ServicePlan::has_changes))
}

#[test]
fn a_host_keeps_only_its_own_settings_and_digests_that_reveal_nothing() {
    let (stage, _, files) = released("seed");
    assert_eq!(files.each_ref().map(|file| file.contains("sesame")), [true, false, false]);
    assert_eq!(roll_back(&stage, &files), Ok(false));
    assert_ne!(released("other seed").2[2], files[2]);
}

#[test]
fn an_edited_history_is_never_deployed() {
    let (stage, history, genuine) = released("seed");
    let mut files = genuine.clone();
    files[1] = files[1].replace("host-2", "host-1");
    assert!(roll_back(&stage, &files).unwrap_err().contains("unaltered settings of web"));
    files = genuine;
    files[2] =
        json!(history).to_string().replace("sesame", "evil").replace(r#""serial":2"#, r#""serial":99"#);
    assert_eq!(roll_back(&stage, &files), Ok(false));
}

#[test]
fn without_a_digest_a_history_needs_a_trusted_host() {
    let (mut stage, history, _) = released("seed");
    store_record(&mut stage.cluster.hosts, ProjectRecord::default());
    let plain = json!(history).to_string();
    let edited = plain.replace("sesame", "evil").replace(r#""serial":2"#, r#""serial":99"#);
    assert_eq!(roll_back(&stage, &[plain, edited.clone(), "{}".into()]), Ok(false));
    assert!(
        roll_back(&stage, &["{}".into(), edited, "{}".into()])
            .unwrap_err()
            .contains("would change other hosts")
    );
}
