//! Checks the release workflow, which otherwise runs in full only when a tag is pushed.

use std::fs;

#[test]
#[cfg(unix)]
fn tag_check_accepts_only_the_packaged_version() {
    use std::path::Path;
    use std::process::Command;

    let workflow = release_workflow();
    let (_, step) = workflow.split_once("name: Compare the tag with the version").unwrap();
    let check = step.lines().find_map(|line| line.trim().strip_prefix("run: ")).unwrap();

    // The files that `.ci/release` writes for a release candidate.
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("tag_check");
    for file in ["package/tellwire-1.0.0-rc.1.crate", "dist/tellwire-1.0.0rc1.tar.gz"] {
        let path = directory.join("target/publish").join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "").unwrap();
    }
    let accepts = |tag: &&str| {
        let mut shell = Command::new("bash");
        shell.args(["-ec", check]).env("GITHUB_REF_NAME", tag).current_dir(&directory);
        shell.output().unwrap().status.success()
    };
    let tags = ["v1.0.0-rc.1", "v1.0.0-rc.2", "v1.0.0rc1", "v1.0.0"];
    assert_eq!(Vec::from_iter(tags.into_iter().filter(accepts)), ["v1.0.0-rc.1"]);
}

/// The owner of an action can move its tags. GitHub's own actions are trusted like its runners.
#[test]
fn release_pins_third_party_actions_to_commits() {
    let workflow = release_workflow();
    let actions = workflow.lines().filter_map(|line| line.split_once("uses: "));
    let actions = Vec::from_iter(actions.filter_map(|(_, rest)| rest.split_whitespace().next()));
    assert!(!actions.is_empty());
    for action in actions.into_iter().filter(|action| !action.starts_with("actions/")) {
        let (_, revision) = action.split_once('@').unwrap();
        let is_commit = revision.len() == 40 && revision.chars().all(|c| c.is_ascii_hexdigit());
        assert!(is_commit, "{action} is not pinned to a commit");
    }
}

fn release_workflow() -> String {
    fs::read_to_string(crate::repository().join(".github/workflows/release.yml")).unwrap()
}
