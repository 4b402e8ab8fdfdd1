//! Tests the chart with the values of each earlier release, as `helm upgrade --reuse-values` passes
//! them.

use std::fs;
use std::path::{Path, PathBuf};

use support::process::run;
use support::{copy_folder, has, releases, root};
use tempfile::TempDir;
use yaml_rust2::yaml::Hash;
use yaml_rust2::{Yaml, YamlEmitter, YamlLoader};

use super::{CHART, PLAY};

/// The directory of each released chart, oldest first. `None` if the git history is missing.
fn released_charts() -> Option<Vec<PathBuf>> {
    let sources: Option<Vec<_>> = releases::ALL.iter().map(|release| release.source()).collect();
    let charts = sources?.into_iter().map(|source| source.join(CHART));
    let charts = Vec::from_iter(charts.filter(|chart| chart.exists()));
    assert!(!charts.is_empty());
    Some(charts)
}

fn load(path: &Path) -> Yaml {
    YamlLoader::load_from_str(&fs::read_to_string(path).unwrap()).unwrap().remove(0)
}

/// The values in `new` whose names `old` lacks, at any depth.
fn added(old: &Yaml, new: &Yaml) -> Hash {
    let mut found = Hash::new();
    for (name, value) in new.as_hash().into_iter().flatten() {
        let before = &old[name.as_str().unwrap()];
        let nested = added(before, value);
        if before.is_badvalue() {
            found.insert(name.clone(), value.clone());
        } else if !nested.is_empty() {
            found.insert(name.clone(), Yaml::Hash(nested));
        }
    }
    found
}

/// The dotted name and the value of each leaf below `prefix`, sorted by name.
fn leaves(prefix: &str, values: &Yaml) -> Vec<(String, Yaml)> {
    let Some(map) = values.as_hash().filter(|map| !map.is_empty()) else {
        return vec![(prefix.trim_start_matches('.').to_owned(), values.clone())];
    };
    let nested = map
        .iter()
        .flat_map(|(name, it)| leaves(&format!("{prefix}.{}", name.as_str().unwrap()), it));
    let mut all = Vec::from_iter(nested);
    all.sort();
    all
}

#[test]
fn each_value_that_a_released_chart_lacks_has_its_default_in_added_values() {
    let Some(charts) = released_charts() else { return };
    let current = load(&root().join(CHART).join("values.yaml"));
    let mut expected = Vec::from_iter(charts.iter().flat_map(|chart| {
        leaves("", &Yaml::Hash(added(&load(&chart.join("values.yaml")), &current)))
    }));
    // A chart that lacks nothing yields one leaf without a name.
    expected.retain(|(name, _)| !name.is_empty());
    expected.sort();
    expected.dedup();
    assert_eq!(leaves("", &load(&root().join(CHART).join("added-values.yaml"))), expected);
}

#[test]
fn reused_values_of_each_release_render_like_a_values_file() {
    if !has(&["helm"], PLAY) {
        return;
    }
    let Some(charts) = released_charts() else { return };
    let mut changes = Vec::from(
        [
            "replicaCount=3",
            "architecture=standalone,persistence.existingClaim=own",
            "networkPolicy.enabled=true,metrics.enabled=true",
            "networkPolicy.enabled=true,networkPolicy.allowExternal=false",
            "networkPolicy.enabled=true,metrics.enabled=true,networkPolicy.metrics.allowExternal=false",
        ]
        .map(|change| ("--set", change.to_owned())),
    );
    // Set each added value alone, because the schema must not require its siblings.
    for (name, default) in leaves("", &load(&root().join(CHART).join("added-values.yaml"))) {
        let mut document = String::new();
        YamlEmitter::new(&mut document).dump(&default).unwrap();
        let value = document.trim_start_matches("---\n");
        let flag =
            if default.as_str().is_some_and(|it| it == value) { "--set" } else { "--set-json" };
        changes.push((flag, format!("{name}={value}")));
    }
    for released in charts {
        // With --reuse-values, Helm puts the installed chart's defaults in place of values.yaml.
        let old_values = released.join("values.yaml");
        let dir = TempDir::new().unwrap();
        let reusing = dir.path().join("store");
        copy_folder(&root().join(CHART), &reusing);
        fs::copy(&old_values, reusing.join("values.yaml")).unwrap();
        for (flag, change) in &changes {
            let render = |chart: &Path| {
                let values = old_values.to_str().unwrap();
                let secrets = "--set=auth.password=x,clusterKey.existingSecret=own";
                let line =
                    ["template", chart.to_str().unwrap(), "-f", values, secrets, flag, change];
                run("helm", root(), &line).expect(0).out
            };
            assert_eq!(render(&reusing), render(Path::new(CHART)), "{released:?} with {change}");
        }
    }
}

#[test]
fn added_defaults_replace_neither_false_nor_zero_nor_a_removed_value() {
    if !has(&["helm"], PLAY) {
        return;
    }
    let rendered = super::helm(
        "template --set networkPolicy.enabled=true,networkPolicy.allowExternal=false,\
         majorityWaitSeconds=0,podSecurityContext.runAsUser=null",
    );
    let rendered = rendered.expect(0).says("-client: \"true\"").says("sleep: {seconds: 5}");
    assert!(!rendered.out.contains("runAsUser"), "{}", rendered.out);
}

/// Helm's order of rendering depends on the file names, so any template can be the first.
#[test]
fn each_template_begins_by_adding_the_defaults() {
    for entry in fs::read_dir(root().join(CHART).join("templates")).unwrap() {
        let path = entry.unwrap().path();
        if !path.ends_with("_helpers.tpl") {
            let text = fs::read_to_string(&path).unwrap();
            assert!(text.starts_with("{{- include \"store.addDefaults\" . -}}\n"), "{path:?}");
        }
    }
}
