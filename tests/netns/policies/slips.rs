//! Flags, manifests and the API refuse the same slips, and a stored one can be removed.

use anyhow::ensure;
use overlay_api::model::{Policy, PolicyMode};
use overlay_api::routes;
use overlay_harness::{Lab, Topology};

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
