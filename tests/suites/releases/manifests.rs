//! Verification notices any change to what the manifest of a backup says.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use jraft_core::backup;
use serde_json::Value;

use super::case::{Case, Cases};
use super::read_json;
use super::subject::deployment::Deployment;

fn verify(case: &Case, dir: &Path) -> Result<(), String> {
    case.world.block_on(async {
        if case.deployment.is_cluster() {
            return case
                .admin()
                .verify_backup(dir)
                .await
                .map(drop)
                .map_err(|error| error.to_string());
        }
        let result = backup::verify(&case.runtime(), dir, Arc::new(drop)).await;
        result.map(drop).map_err(|error| error.to_string())
    })
}

fn running(deployment: Deployment) -> Case {
    let mut case = Cases::unpack("00c3e06d", deployment).get("stopped");
    case.start(&[0, 1, 2]).unwrap();
    case
}

#[test]
fn each_field_is_covered_but_layout_is_not() {
    for (deployment, manifest) in
        [(Deployment::App, "app/jraft.manifest.json"), (Deployment::AppCluster, "manifest.json")]
    {
        let case = running(deployment);
        let backup = case.back_up();
        let path = backup.path().join(manifest);
        let verify_with = |text: String| {
            fs::write(&path, text).unwrap();
            verify(&case, path.parent().unwrap())
        };
        let original: Value = read_json(&path);
        for field in original.as_object().unwrap().keys().filter(|field| *field != "format") {
            let mut changed = original.clone();
            changed[field] = 77.into();
            let error = verify_with(changed.to_string()).unwrap_err();
            assert!(error.contains("manifest.json: the file is corrupt or was edited"), "{error}");
        }
        verify_with(format!("{original:#}\n").replace('\n', "\r\n")).unwrap();
    }
}

#[test]
fn manifest_of_another_backup_is_noticed() {
    let mut case = running(Deployment::App);
    let first = case.back_up();
    case.write();
    let second = case.back_up();
    let manifest = "app/jraft.manifest.json";
    fs::copy(second.path().join(manifest), first.path().join(manifest)).unwrap();
    let error = verify(&case, &first.path().join("app")).unwrap_err();
    assert!(error.ends_with("jraft.manifest.json is from another backup"), "{error}");
}
