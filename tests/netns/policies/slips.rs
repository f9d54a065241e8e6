//! Flags, manifests and the API refuse the same slips.

use anyhow::ensure;
use overlay_api::model::{Policy, PolicyMode};
use overlay_api::{PolicyChange, PolicyEdits, routes};
use overlay_harness::{Lab, Topology};
use serde_json::json;

use super::policy;
use crate::steps::expect_error;

#[test]
fn a_slip_is_refused_on_each_way_unless_it_is_stored() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        lab.form_cluster()?;
        let refused = |arguments: &str, words: &str| {
            expect_error(n1, &Vec::from_iter(arguments.split(" | ")), &[words])
        };
        refused("policy | create | db | --for | all | --in | service=api:5432", "'service=api port 5432'")?;
        refused("policy | create | db | --for | service=a,service=b | --in | none", "'service=a|b'")?;

        let mut slip = Policy::new("db".parse()?, "service=db".parse()?, PolicyMode::Enforce);
        slip.incoming = Some(vec!["service=api:5432".parse()?]);
        let error = n1.ask(&routes::CREATE_POLICY.request(&slip)).unwrap_err();
        ensure!(format!("{error:#}").contains("has a colon"), "{error:#}");

        let file = lab.folder().join("slip.yaml");
        let apply = format!("apply | -f | {}", file.display());
        let manifest =
            "policies:\n  db:\n    for: service=db\n    in: ['service=api:5432', 'service!=web']\n";
        std::fs::write(&file, manifest)?;
        refused(&apply, "line 4: policies.db.in")?;
        std::fs::write(&file, format!("{manifest}    x-as-written: true\n"))?;
        n1.ctl(&Vec::from_iter(apply.split(" | ")))?;

        refused("policy | update | db | --in-add | service!=api", "'service!=api|web'")?;
        policy(n1, "update | db | --in-add | host")?;
        policy(n1, "update | db | --in-rm | service=api:5432")?;
        ensure!(!n1.ctl(&["export"])?.contains("x-as-written"));
        Ok(())
    });
}

#[test]
fn an_address_with_a_prefix_is_refused_on_each_way() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        lab.form_cluster()?;
        let file = lab.folder().join("rules").display().to_string();
        policy(n1, "create | db | --for | all | --in | none")?;
        let placeholder = Policy::new("db".parse()?, "all".parse()?, PolicyMode::Enforce);
        for (written, subnet) in [("192.168.1.1/24", "192.168.1.0/24"), ("fd00::1/64", "fd00::/64")] {
            let hint = format!("or {subnet} for the subnet");
            let refused = |arguments: &[&str]| expect_error(n1, arguments, &[&hint]);
            let rule = json!({"peer": written});
            let whole = json!({"name": "web", "for": "all", "in": [rule]});
            let edits = json!({"put": [whole]}).to_string();

            refused(&["policy", "create", "web", "--for", "all", "--in", written])?;
            refused(&["policy", "update", "db", "--in-add", written])?;
            refused(&["policy", "restore", &whole.to_string()])?;
            std::fs::write(&file, &edits)?;
            refused(&["policy", "restore", "--file", &file])?;
            for item in [json!(written), json!({"from": written}), json!({"from": [written]})] {
                std::fs::write(&file, format!("policies:\n  web:\n    for: all\n    in:\n    - {item}\n"))?;
                expect_error(n1, &["apply", "-f", &file], &["line 5: policies.web.in: ", &hint])?;
            }

            let mut create = routes::CREATE_POLICY.request(&placeholder);
            create.body = whole.to_string().into();
            let mut update = routes::UPDATE_POLICY.request("db", &PolicyChange::default());
            update.body = json!({"rules_add": [{"direction": "in", "rule": rule}]}).to_string().into();
            let mut edit = routes::EDIT_POLICIES.request(&PolicyEdits::default());
            edit.body = edits.into();
            for error in [n1.ask(&create).err(), n1.ask(&update).err(), n1.ask(&edit).err()] {
                ensure!(format!("{error:?}").contains("may mean one address"), "{error:?}");
            }
            ensure!(!n1.ctl(&["export"])?.contains(subnet));

            // A label is no rule, whatever it looks like.
            let meant = json!({"name": "web", "for": "all", "in": [{"peer": subnet}], "labels": rule});
            n1.ctl(&["policy", "restore", &meant.to_string()])?;
        }
        Ok(())
    });
}
