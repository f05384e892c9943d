//! Which steps run again.

use std::fs::File;
use std::time::{Duration, SystemTime};

use orch_build::BuildRequest;
use orch_dockerfile::cache_location::{CacheLocation, CacheTarget};

use crate::support::Bench;

const DOCKERFILE: &str =
    "FROM scratch AS one\nCOPY a /a\nCOPY b /b\nFROM scratch\nCOPY --from=one /a /copy\nLABEL x=y\n";

#[test]
fn steps_are_repeated_for_new_contents_not_for_new_times() {
    let bench = Bench::new();
    bench.write("a", "1");
    bench.write("b", "2");
    let first = bench.build(DOCKERFILE);
    assert_eq!(bench.carried_out(), 3);
    let later = SystemTime::now() + Duration::from_secs(100);
    File::options().append(true).open(bench.context().join("a")).unwrap().set_modified(later).unwrap();
    assert_eq!(bench.build(DOCKERFILE).id, first.id);
    assert_eq!(bench.carried_out(), 0);
    // The same size and time, but another content.
    let modified = std::fs::metadata(bench.context().join("b")).unwrap().modified().unwrap();
    bench.write("b", "3");
    File::options().append(true).open(bench.context().join("b")).unwrap().set_modified(modified).unwrap();
    assert_eq!(bench.build(DOCKERFILE).id, first.id, "the target has only the other file");
    assert_eq!(bench.carried_out(), 1);
}

#[test]
fn results_survive_a_restart_and_end_with_a_prune() {
    let bench = Bench::new();
    bench.write("a", "1");
    bench.write("b", "2");
    let first = bench.build(DOCKERFILE);
    let bench = bench.reopen();
    assert_eq!(bench.build(DOCKERFILE).id, first.id);
    assert_eq!(bench.carried_out(), 0);
    let usage = bench.engine.images().disk_usage(&Default::default()).unwrap();
    assert!(usage.build_cache > 0 && usage.build_steps > 0, "{usage:?}");
    assert!(bench.builder.prune(Duration::ZERO).unwrap() > 0);
    let usage = bench.engine.images().disk_usage(&Default::default()).unwrap();
    assert_eq!((usage.build_cache, usage.build_steps), (0, 0));
    bench.build(DOCKERFILE);
    assert_eq!(bench.carried_out(), 3);
}

#[test]
fn fixed_date_gives_the_same_image_on_every_host() {
    let build = |age: u64| {
        let bench = Bench::new();
        bench.write("a", "1");
        bench.write("b/c", "2");
        let time = SystemTime::now() - Duration::from_secs(age);
        File::options().append(true).open(bench.context().join("a")).unwrap().set_modified(time).unwrap();
        let mut request = bench.request("FROM scratch\nCOPY . /x/\nCOPY <<EOF /t\nx\nEOF\nWORKDIR /w\n");
        request.evaluation.args.insert("SOURCE_DATE_EPOCH".into(), "1000000000".into());
        let built = bench.run(&request).unwrap();
        let image = bench.engine.images().find("try").unwrap();
        assert_eq!(image.created.as_deref(), Some("2001-09-09T01:46:40Z"));
        built.id
    };
    assert_eq!(build(10), build(100_000));
}

#[test]
fn cancelled_build_leaves_no_layer() {
    let bench = Bench::new();
    bench.write("a", "1");
    let cancel = orch_build::Cancel::default();
    cancel.cancel();
    let error = bench.builder.build(&bench.request("FROM scratch\nCOPY a /\n"), &bench.host, &cancel).unwrap_err();
    assert!(error.is_cancelled, "{error}");
    assert_eq!(std::fs::read_dir(bench.folder.path().join("data/images/layers")).unwrap().count(), 0);
}

/// The same order with caches.
fn with_caches(request: BuildRequest, from: &str, to: &str) -> BuildRequest {
    let mut request = request;
    request.settings.cache_from = from.split_whitespace().map(|text| CacheLocation::parse(text).unwrap()).collect();
    request.settings.cache_to = to.split_whitespace().map(|text| CacheTarget::parse(text).unwrap()).collect();
    request
}

#[test]
fn other_host_builds_from_the_cache_without_running_a_step() {
    for (to, from) in [
        ("type=registry,ref=r.test/cache", "r.test/cache"),
        ("type=registry,ref=r.test/cache,mode=max", "type=registry,ref=r.test/cache"),
        ("type=local,dest=CACHE", "type=local,src=CACHE"),
    ] {
        let (first, mut second) = (Bench::new(), Bench::new());
        second.host.registry = first.host.registry.clone();
        let folder = first.folder.path().join("cache").display().to_string();
        for bench in [&first, &second] {
            bench.write("a", "1");
            bench.write("b", "2");
        }
        let built = first.run(&with_caches(first.request(DOCKERFILE), "", &to.replace("CACHE", &folder))).unwrap();
        let from = from.replace("CACHE", &folder);
        assert_eq!(second.run(&with_caches(second.request(DOCKERFILE), &from, "")).unwrap().id, built.id, "{to}");
        assert_eq!(second.carried_out(), 0, "{to}");
        assert_eq!(second.files(), "copy 644 0:0 1");
        // A change in the stage that the target copies from: with `mode=max` its other steps are known.
        second.write("b", "3");
        second.run(&with_caches(second.request(DOCKERFILE), &from, "")).unwrap();
        assert_eq!(second.carried_out(), if to.contains("mode=max") { 1 } else { 2 }, "{to}");
    }
}

#[test]
fn image_with_its_own_cache_is_the_same_when_nothing_runs() {
    let (first, second) = (Bench::new(), Bench::new());
    for bench in [&first, &second] {
        bench.write("a", "1");
        bench.write("b", "2");
    }
    let request = |bench: &Bench| with_caches(bench.request(DOCKERFILE), "r.test/app", "type=inline");
    let built = first.run(&request(&first)).unwrap();
    assert_eq!(first.run(&request(&first)).unwrap().id, built.id);
    let packed = first.engine.images().pack("try", Default::default()).unwrap();
    orch_build::Host::push(&second.host, "r.test/app", packed).unwrap();
    assert_eq!(second.run(&request(&second)).unwrap().id, built.id);
    assert_eq!(second.carried_out(), 0);
}

#[test]
fn missing_cache_is_a_warning_unless_it_cannot_be_written() {
    let bench = Bench::new();
    bench.write("a", "1");
    let dockerfile = "FROM scratch\nCOPY a /\n";
    bench.run(&with_caches(bench.request(dockerfile), "r.test/none", "")).unwrap();
    assert_eq!(bench.warnings(), ["no cache from r.test/none: no image r.test/none"]);
    bench.write("file", "");
    let location = format!("type=local,dest={}", bench.context().join("file").display());
    assert!(bench.run(&with_caches(bench.request(dockerfile), "", &location)).is_err());
    bench.run(&with_caches(bench.request(dockerfile), "", &format!("{location},ignore-error=true"))).unwrap();
    assert!(bench.warnings()[0].starts_with("cannot write the cache to "));
}

#[test]
fn repeated_stage_gives_its_new_files_to_later_builds() {
    let bench = Bench::new();
    let dockerfile = "FROM scratch AS one\nADD https://files.example/x /x\nFROM scratch\nCOPY --from=one /x /copy\n";
    bench.build(dockerfile);
    *bench.host.content.lock().unwrap() = "another".into();
    let mut request = bench.request(dockerfile);
    request.settings.no_cache = true;
    request.evaluation.target = "one".into();
    bench.run(&request).unwrap();
    bench.build(dockerfile);
    assert_eq!(bench.files(), "copy 600 0:0 another");
    *bench.host.content.lock().unwrap() = "third".into();
    let mut request = bench.request(dockerfile);
    request.settings.no_cache = true;
    bench.run(&request).unwrap();
    assert_eq!(bench.files(), "copy 600 0:0 third");
}
