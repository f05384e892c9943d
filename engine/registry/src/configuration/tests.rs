//! Typical configuration files, and the servers that result from them.

use super::*;

/// The files below a root of their own.
fn read(files: &[(&str, &[u8])]) -> (tempfile::TempDir, Configuration) {
    let root = tempfile::tempdir().unwrap();
    for (path, text) in files {
        let path = root.path().join("etc").join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    let configuration = Configuration::read(&Files::below(root.path(), None));
    (root, configuration)
}

/// The servers for an image, one a line: `https://host/v2/path`, and their options.
fn lines(files: &[(&str, &[u8])], image: &str, purpose: Purpose) -> Vec<String> {
    let (root, configuration) = read(files);
    assert_eq!(configuration.warnings, [""; 0]);
    let (registry, repository) = image.split_once('/').unwrap();
    let endpoints = configuration.endpoints(registry, repository, purpose).unwrap();
    endpoints.iter().map(|endpoint| line(endpoint, root.path())).collect()
}

fn line(endpoint: &Endpoint, root: &Path) -> String {
    let scheme = match endpoint.scheme {
        Scheme::Https => "https",
        Scheme::Http => "http",
        Scheme::Either => "any",
    };
    let mut line = format!("{scheme}://{}{}/{}", endpoint.host, endpoint.prefix, endpoint.repository);
    let mut add = |name: &str, value: String| line.push_str(&format!(" {name}={value}"));
    let short = |path: &Path| path.strip_prefix(root.join("etc")).unwrap().display().to_string();
    if let Some(namespace) = &endpoint.namespace {
        add("ns", namespace.clone());
    }
    if endpoint.trust.unverified {
        add("verify", "no".into());
    }
    endpoint.trust.authorities.iter().for_each(|file| add("ca", short(file)));
    if let Some((certificate, key)) = &endpoint.trust.identity {
        add("identity", format!("{},{}", short(certificate), short(key)));
    }
    endpoint.headers.iter().for_each(|(name, value)| add(name, value.clone()));
    line
}

#[test]
fn without_files_the_registry_itself_is_asked() {
    for (image, server) in [
        ("docker.io/library/busybox", "https://registry-1.docker.io/v2/library/busybox"),
        ("quay.io/a/b", "https://quay.io/v2/a/b"),
        ("localhost:5000/a", "any://localhost:5000/v2/a verify=no"),
        ("127.0.0.2/a", "any://127.0.0.2/v2/a verify=no"),
        ("[::1]:5000/a", "any://[::1]:5000/v2/a verify=no"),
    ] {
        assert_eq!(lines(&[], image, Purpose::Tag), [server]);
    }
}

#[test]
fn docker_mirrors_serve_only_docker_hub_and_only_pulls() {
    let file = br#"{
      "registry-mirrors": ["https://mirror.gcr.io", "http://10.0.0.5:5000/"],
      "insecure-registries": ["registry.lan:5000", "10.0.0.0/8", "http://old.lan"],
      "log-driver": "json-file"
    }"#;
    let files: &[(&str, &[u8])] = &[("docker/daemon.json", file)];
    let hub = "https://registry-1.docker.io/v2/library/busybox";
    assert_eq!(
        lines(files, "docker.io/library/busybox", Purpose::Digest),
        ["https://mirror.gcr.io/v2/library/busybox", "http://10.0.0.5:5000/v2/library/busybox", hub]
    );
    assert_eq!(lines(files, "docker.io/library/busybox", Purpose::Push), [hub]);
    assert_eq!(lines(files, "quay.io/a", Purpose::Tag), ["https://quay.io/v2/a"]);
    assert_eq!(lines(files, "registry.lan:5000/a", Purpose::Push), ["any://registry.lan:5000/v2/a verify=no"]);
    assert_eq!(lines(files, "old.lan/a", Purpose::Push), ["any://old.lan/v2/a verify=no"]);
    assert_eq!(lines(files, "10.1.2.3:443/a", Purpose::Push), ["any://10.1.2.3:443/v2/a verify=no"]);
    assert_eq!(lines(files, "11.1.2.3/a", Purpose::Push), ["https://11.1.2.3/v2/a"]);
}

#[test]
fn containerd_hosts_are_asked_in_the_order_of_the_file() {
    let hub = br#"server = "https://registry-1.docker.io"

[host."https://z-first.example"]
  capabilities = ["pull", "resolve"]
  ca = "z.crt"
  client = [["client.cert", "client.key"]]
  [host."https://z-first.example".header]
    x-team = "web"

[host."http://a-second.example:5000/v2/proxy"]
  capabilities = ["pull"]
  override_path = true
  skip_verify = true
  dial_timeout = "1s"
"#;
    let default = br#"[host."https://everything.example"]"#;
    let files: &[(&str, &[u8])] =
        &[("containerd/certs.d/docker.io/hosts.toml", hub), ("containerd/certs.d/_default/hosts.toml", default)];
    let first = "https://z-first.example/v2/library/a ns=docker.io ca=containerd/certs.d/docker.io/z.crt \
         identity=containerd/certs.d/docker.io/client.cert,containerd/certs.d/docker.io/client.key x-team=web";
    let second = "http://a-second.example:5000/v2/proxy/library/a ns=docker.io verify=no";
    let itself = "https://registry-1.docker.io/v2/library/a";
    assert_eq!(lines(files, "docker.io/library/a", Purpose::Digest), [first, second, itself]);
    assert_eq!(lines(files, "docker.io/library/a", Purpose::Tag), [first, itself]);
    assert_eq!(lines(files, "docker.io/library/a", Purpose::Push), [itself]);
    assert_eq!(
        lines(files, "ghcr.io/o/r", Purpose::Tag),
        ["https://everything.example/v2/o/r ns=ghcr.io", "https://ghcr.io/v2/o/r"]
    );
}

#[test]
fn containerd_folders_name_ports_in_two_ways() {
    let file: &[u8] = b"skip_verify = true\n";
    for folder in ["registry.lan:5000", "registry.lan_5000_"] {
        let path = format!("containerd/certs.d/{folder}/hosts.toml");
        let expected = "https://registry.lan:5000/v2/a verify=no";
        assert_eq!(lines(&[(&path, file)], "registry.lan:5000/a", Purpose::Tag), [expected], "{folder}");
    }
}

#[test]
fn registries_conf_moves_and_mirrors_by_the_longest_prefix() {
    let file = br#"unqualified-search-registries = ["docker.io"]
short-name-mode = "enforcing"

[[registry]]
prefix = "example.com/foo"
insecure = false
blocked = false
location = "internal.example/bar"

  [[registry.mirror]]
  location = "mirror.example:5000/deep/path"
  insecure = true

  [[registry.mirror]]
  location = "digests.example"
  pull-from-mirror = "digest-only"

[[registry]]
location = "example.com"
insecure = true

[[registry]]
prefix = "*.corp.example"
blocked = true
"#;
    let more = br#"[[registry]]
location = "quay.io"
mirror = [{ location = "quay-mirror.example" }]
"#;
    let files: &[(&str, &[u8])] =
        &[("containers/registries.conf", file), ("containers/registries.conf.d/10-quay.conf", more)];
    assert_eq!(
        lines(files, "example.com/foo/image", Purpose::Digest),
        [
            "any://mirror.example:5000/v2/deep/path/image verify=no",
            "https://digests.example/v2/image",
            "https://internal.example/v2/bar/image"
        ]
    );
    assert_eq!(lines(files, "example.com/foo/image", Purpose::Tag).len(), 2);
    assert_eq!(lines(files, "example.com/other", Purpose::Tag), ["any://example.com/v2/other verify=no"]);
    assert_eq!(lines(files, "quay.io/a", Purpose::Tag), ["https://quay-mirror.example/v2/a", "https://quay.io/v2/a"]);
    let blocked = read(files).1.endpoints("hub.corp.example", "a", Purpose::Tag).unwrap_err().to_string();
    assert!(blocked.contains("registries.conf blocks hub.corp.example/a"), "{blocked}");
}

#[test]
fn the_old_form_of_registries_conf_is_read() {
    let file = b"[registries.search]\nregistries = ['docker.io']\n[registries.insecure]\nregistries = ['old.lan']\n[registries.block]\nregistries = ['bad.example']\n";
    let files: &[(&str, &[u8])] = &[("containers/registries.conf", file)];
    assert_eq!(lines(files, "old.lan/a", Purpose::Tag), ["any://old.lan/v2/a verify=no"]);
    assert!(read(files).1.endpoints("bad.example", "a", Purpose::Tag).is_err());
}

#[test]
fn certificates_are_added_and_half_a_pair_is_named() {
    let (root, configuration) = read(&[
        ("docker/certs.d/r.example:5000/ca.crt", b""),
        ("docker/certs.d/r.example:5000/me.cert", b""),
        ("docker/certs.d/r.example:5000/me.key", b""),
        ("containers/certs.d/r.example:5000/more.crt", b""),
        ("docker/certs.d/half.example/me.cert", b""),
        ("docker/certs.d/localhost:5000/ca.crt", b""),
    ]);
    let server = |registry: &str| line(&configuration.endpoints(registry, "a", Purpose::Tag).unwrap()[0], root.path());
    assert_eq!(
        server("r.example:5000"),
        "https://r.example:5000/v2/a ca=containers/certs.d/r.example:5000/more.crt ca=docker/certs.d/r.example:5000/ca.crt \
         identity=docker/certs.d/r.example:5000/me.cert,docker/certs.d/r.example:5000/me.key"
    );
    assert_eq!(server("localhost:5000"), "https://localhost:5000/v2/a ca=docker/certs.d/localhost:5000/ca.crt");
    assert_eq!(configuration.warnings.len(), 1);
    assert!(configuration.warnings[0].contains("half.example/me.cert: there is no"), "{:?}", configuration.warnings);
}

#[test]
fn own_rules_go_before_all_others() {
    let own = br#"
[registry."docker.io"]
mirrors = ["https://mirror.example/hub", "http://10.0.0.5:5000"]

[registry."mirror.example"]
ca = "mirror.pem"
headers = { X-Team = "web" }

[registry."10.0.0.6:5000"]
insecure = true

[registry."old.example"]
blocked = true

[registry."moved.example"]
server = "https://new.example"
"#;
    let daemon = br#"{"registry-mirrors":["https://ignored.example"]}"#;
    let files: &[(&str, &[u8])] = &[("orch/registries.toml", own), ("docker/daemon.json", daemon)];
    assert_eq!(
        lines(files, "docker.io/library/a", Purpose::Tag),
        [
            "https://mirror.example/hub/v2/library/a ca=orch/mirror.pem X-Team=web",
            "http://10.0.0.5:5000/v2/library/a",
            "https://registry-1.docker.io/v2/library/a"
        ]
    );
    assert_eq!(lines(files, "10.0.0.6:5000/a", Purpose::Push), ["any://10.0.0.6:5000/v2/a verify=no"]);
    assert_eq!(lines(files, "moved.example/a/b", Purpose::Push), ["https://new.example/v2/a/b"]);
    assert!(read(files).1.endpoints("old.example", "a", Purpose::Push).is_err());
}

#[test]
fn all_registries_but_some_can_be_blocked() {
    let own = b"[registry.\"*\"]\nblocked = true\n[registry.\"good.example\"]\n[registry.\"half.example/team\"]\n";
    let (_root, configuration) = read(&[("orch/registries.toml", own)]);
    let is_allowed = |registry: &str, path: &str| configuration.endpoints(registry, path, Purpose::Tag).is_ok();
    assert!(is_allowed("good.example", "a") && is_allowed("half.example", "team/a"));
    assert!(
        !is_allowed("docker.io", "library/a")
            && !is_allowed("half.example", "teams/a")
            && !is_allowed("127.0.0.1:5000", "a")
    );
}

#[test]
fn a_damaged_file_stops_only_the_registries_that_it_names() {
    for (path, text, place) in [
        ("docker/daemon.json", "{\n  \"registry-mirrors\": [\"https://quay.io\",]\n}", "daemon.json:2: "),
        ("docker/daemon.json", "{ \"registry-mirrors\": \"https://quay.io\" }", "daemon.json:1: "),
        ("docker/daemon.json", "{ \"registry-mirrors\": [\"ftp://quay.io\"] }", "ftp://"),
        ("containers/registries.conf", "[[registry]]\nlocation = quay.io\n", "registries.conf:2: "),
        (
            "containers/registries.conf",
            "[[registry]]\nlocation = 'https://quay.io'\n[[registry.mirror]]\nlocation='https://b'",
            "must not have a scheme",
        ),
        (
            "orch/registries.toml",
            "# quay.io\n[registry.\"a.example\"]\nmirors = []\n",
            "registries.toml:3: unknown field `mirors`",
        ),
        ("orch/registries.toml", "[registry.\"quay.io\"]\ncertificate = 'a'\n", "belong together"),
        ("containerd/certs.d/quay.io/hosts.toml", "# quay.io\nserver = \n", "hosts.toml:2: "),
    ] {
        let (_root, configuration) = read(&[(path, text.as_bytes())]);
        let warnings = configuration.warnings.join("\n");
        assert!(warnings.contains(place), "{place}: {warnings}");
        let error = configuration.endpoints("quay.io", "a", Purpose::Tag).unwrap_err().to_string();
        assert!(error.contains(place) && error.contains("quay.io"), "{error}");
        configuration.endpoints("ghcr.io", "a", Purpose::Tag).unwrap();
    }
}

#[test]
fn files_may_come_from_other_editors() {
    let text = "{\r\n  \"registry-mirrors\": [\"https://mirror.example\"]\r\n}\r\n";
    let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
    for bytes in [
        text.as_bytes().to_vec(),
        [b"\xef\xbb\xbf", text.as_bytes()].concat(),
        [b"\xff\xfe".to_vec(), utf16(u16::to_le_bytes)].concat(),
        [b"\xfe\xff".to_vec(), utf16(u16::to_be_bytes)].concat(),
    ] {
        let servers = lines(&[("docker/daemon.json", &bytes)], "docker.io/library/a", Purpose::Tag);
        assert_eq!(servers[0], "https://mirror.example/v2/library/a");
    }
    let toml = "\u{feff}[[registry]]\r\nlocation = 'quay.io'\r\nblocked = true\r\n";
    let (_root, configuration) = read(&[("containers/registries.conf", toml.as_bytes()), ("docker/daemon.json", b"")]);
    assert_eq!(configuration.warnings, [""; 0]);
    configuration.endpoints("quay.io", "a", Purpose::Tag).unwrap_err();
    let (_root, configuration) =
        read(&[("docker/daemon.json", b"{\"registry-mirrors\": [\"https://m\xfcller.example\"]}")]);
    assert!(configuration.warnings[0].contains("not in UTF-8"), "{:?}", configuration.warnings);
}

#[test]
fn no_file_makes_a_reader_fail() {
    // Real files with characters taken out, doubled or exchanged, the same ones at each run.
    let samples: [(&str, &str); 4] = [
        ("docker/daemon.json", r#"{"registry-mirrors":["https://m.example"],"insecure-registries":["10.0.0.0/8"]}"#),
        (
            "containers/registries.conf",
            "[[registry]]\nprefix='*.a.example/b'\nlocation='c.example/d'\n[[registry.mirror]]\nlocation='e'\n",
        ),
        (
            "containerd/certs.d/quay.io/hosts.toml",
            "server='https://a'\n[host.'http://b/v2']\ncapabilities=['pull']\nclient=[['a','b']]\n",
        ),
        ("orch/registries.toml", "[registry.'a.example/b']\nmirrors=['https://c']\nheaders={a='b'}\n"),
    ];
    let mut state = 1u32;
    let mut random = |below: usize| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 8) as usize % below
    };
    for (path, sample) in samples {
        let (root, _) = read(&[(path, b"")]);
        let files = Files::below(root.path(), None);
        for _ in 0..300 {
            let mut bytes = sample.as_bytes().to_vec();
            for _ in 0..=random(4) {
                let (from, to) = (random(bytes.len()), random(bytes.len()));
                match random(3) {
                    0 => drop(bytes.remove(from)),
                    1 => bytes.insert(to, bytes[from]),
                    _ => bytes.swap(from, to),
                }
            }
            std::fs::write(root.path().join("etc").join(path), &bytes).unwrap();
            let configuration = Configuration::read(&files);
            let _ = configuration.endpoints("quay.io", "a/b", Purpose::Digest);
            let _ = configuration.endpoints("docker.io", "library/a", Purpose::Tag);
        }
    }
}
