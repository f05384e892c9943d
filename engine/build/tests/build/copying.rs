//! What `COPY` and `ADD` write.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use orch_dockerfile::ignore::Ignore;

use crate::support::Bench;

#[test]
fn copied_files_have_the_places_modes_and_owners_of_docker() {
    let bench = Bench::new();
    bench.write("a.txt", "a");
    bench.write("b.txt", "b");
    bench.write("dir/sub/c", "c");
    fs::set_permissions(bench.context().join("dir/sub/c"), fs::Permissions::from_mode(0o755)).unwrap();
    bench.build(
        "FROM scratch\nCOPY a.txt /one\nCOPY *.txt /all/\nCOPY --chown=5:6 --chmod=u=rw,go= dir /dir\nCOPY nothing* /none/\n\
         COPY <<EOF /text\nhello\nEOF\nWORKDIR /work/deep\nCOPY a.txt .\n",
    );
    let expected = "all/ 755 0:0\nall/a.txt 644 0:0 a\nall/b.txt 644 0:0 b\ndir/ 755 5:6\ndir/sub/ 600 5:6\ndir/sub/c 600 5:6 c\n\
                    one 644 0:0 a\ntext 644 0:0 hello\nwork/ 755 0:0\nwork/deep/ 755 0:0\nwork/deep/a.txt 644 0:0 a";
    assert_eq!(bench.files(), expected);
}

#[test]
fn links_never_lead_out_of_the_context() {
    let bench = Bench::new();
    fs::write(bench.folder.path().join("secret"), "outside").unwrap();
    symlink("../secret", bench.context().join("out")).unwrap();
    symlink("/etc/hostname", bench.context().join("absolute")).unwrap();
    bench.write("secret", "inside");
    bench.build("FROM scratch\nCOPY out /x\n");
    assert_eq!(bench.files(), "x 644 0:0 inside");
    let error = bench.run(&bench.request("FROM scratch\nLABEL a=b\nCOPY absolute /x\n")).unwrap_err();
    assert_eq!((error.problems[0].lines.first, error.problems[0].message.as_str()), (3, "\"/absolute\": not found"));
    // Inside a folder a link stays a link.
    bench.build("FROM scratch\nCOPY . /all\n");
    assert_eq!(
        bench.files(),
        "all/ 755 0:0\nall/absolute 777 0:0 -> /etc/hostname\nall/out 777 0:0 -> ../secret\nall/secret 644 0:0 inside"
    );
}

#[test]
fn ignored_files_do_not_exist_and_the_error_says_why() {
    let bench = Bench::new();
    bench.write("kept", "k");
    bench.write("hidden/a", "a");
    bench.write("hidden/b", "b");
    let mut request = bench.request("FROM scratch\nCOPY . /\n");
    request.context.as_mut().unwrap().ignore = Ignore::parse("# all but one\nhidden\n!hidden/b\n").unwrap();
    bench.run(&request).unwrap();
    assert_eq!(bench.files(), "hidden/ 755 0:0\nhidden/b 644 0:0 b\nkept 644 0:0 k");
    let mut request = bench.request("FROM scratch\nCOPY hidden/a /\n");
    request.context.as_mut().unwrap().ignore = Ignore::parse("hidden/a\n").unwrap();
    let error = bench.run(&request).unwrap_err();
    assert_eq!(error.problems[0].hint, "line 1 of the ignore file excludes it");
}

#[test]
fn archives_are_unpacked_by_add_only() {
    let bench = Bench::new();
    let mut archive = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(2);
    header.set_mode(0o640);
    header.set_uid(7);
    header.set_gid(8);
    archive.append_data(&mut header, "in/file", "hi".as_bytes()).unwrap();
    fs::write(bench.context().join("x.tar"), archive.into_inner().unwrap()).unwrap();
    bench.build("FROM scratch\nADD x.tar /a/\n");
    assert_eq!(bench.files(), "a/ 755 0:0\na/in/ 755 0:0\na/in/file 640 7:8 hi");
    bench.build("FROM scratch\nADD https://files.example/get/name?x=y /d/\n");
    assert_eq!(bench.files(), "d/ 755 0:0\nd/name 600 0:0 content of https://files.example/get/name?x=y");
}

#[test]
fn numeric_mode_counts_for_new_folders_without_special_bits() {
    let bench = Bench::new();
    bench.write("dir/a", "a");
    bench.build(
        "FROM scratch\nCOPY --chmod=2777 dir /one/two\nCOPY --chmod=700 dir/a /three/\nCOPY --chmod=go= dir/a /four/\n",
    );
    let expected = "four/ 755 0:0\nfour/a 600 0:0 a\none/ 755 0:0\none/two/ 755 0:0\none/two/a 2777 0:0 a\n\
                    three/ 700 0:0\nthree/a 700 0:0 a";
    assert_eq!(bench.files(), expected);
}

#[test]
fn unknown_users_are_root_and_unknown_groups_those_of_the_user() {
    let bench = Bench::new();
    bench.write("etc/passwd", "me:x:7:8::/:/bin/sh\n");
    bench.write("etc/group", "us:x:9:\n");
    bench.write("a", "a");
    let owners = ["me", "me:us", "me:missing", "me:", "missing:5", "5", "5:missing", ":us"];
    let copies: String =
        (1..).zip(owners).map(|(number, owner)| format!("COPY --chown={owner} a /{number}\n")).collect();
    bench.build(&format!("FROM scratch\nCOPY etc /etc\n{copies}"));
    let files = bench.files();
    let found: Vec<&str> = files.lines().filter(|line| !line.starts_with("etc")).map(|line| &line[6..9]).collect();
    assert_eq!(found, ["7:8", "7:9", "7:8", "7:0", "0:5", "5:5", "5:5", "0:9"]);
}

#[test]
fn archive_replaces_what_is_in_its_place_and_leads_nowhere_else() {
    let bench = Bench::new();
    bench.write("below/file/deep", "old");
    symlink("/kept", bench.context().join("below/folder")).unwrap();
    symlink("/new", bench.context().join("below/link")).unwrap();
    bench.write("kept/b", "b");
    let mut archive = tar::Builder::new(Vec::new());
    let mut add = |path: &str, kind: tar::EntryType, content: &str| {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        header.set_entry_type(kind);
        header.set_uid(0);
        header.set_gid(0);
        if kind == tar::EntryType::Fifo {
            // As GNU tar writes it.
            let header = header.as_gnu_mut().unwrap();
            (header.dev_major, header.dev_minor) = ([0; 8], [0; 8]);
        }
        archive.append_data(&mut header, path, content.as_bytes()).unwrap();
    };
    add("file", tar::EntryType::Regular, "new");
    add("folder", tar::EntryType::Directory, "");
    add("link/a", tar::EntryType::Regular, "a");
    add("pipe", tar::EntryType::Fifo, "");
    let content = archive.into_inner().unwrap();
    // Without the blocks at the end.
    fs::write(bench.context().join("x.tar"), &content[..content.len() - 1024]).unwrap();
    bench.build("FROM scratch\nCOPY kept /kept\nCOPY below /in\nADD --chmod=700 x.tar /in/\n");
    let expected = "in/ 755 0:0\nin/file 644 0:0 new\nin/folder/ 644 0:0\nin/link 777 0:0 -> /new\nin/new/ 755 0:0\n\
                    in/new/a 644 0:0 a\nin/pipe 644 0:0\nkept/ 755 0:0\nkept/b 644 0:0 b";
    assert_eq!(bench.files(), expected);
}

#[test]
fn file_and_folder_do_not_replace_each_other() {
    let bench = Bench::new();
    bench.write("x", "file");
    bench.write("dir/x/y", "below");
    let error = |text: &str| bench.run(&bench.request(text)).unwrap_err().problems[0].message.clone();
    assert_eq!(error("FROM scratch\nCOPY dir /\nCOPY x /\n"), "cannot replace the folder /x with a file");
    assert_eq!(error("FROM scratch\nCOPY x /\nCOPY dir /\n"), "cannot copy to non-directory: /x");
}

#[test]
fn linked_copy_is_a_layer_that_serves_on_other_bases() {
    let bench = Bench::new();
    bench.write("a", "a");
    bench.write("dir/b", "b");
    bench.write("one/tmp/one", "1");
    bench.write("two/tmp/two", "2");
    let dockerfile = |base: &str| {
        format!(
            "FROM scratch\nCOPY --chmod=1777 {base} /\nCOPY --chmod=700 {base}/tmp/{base} /{base}\nCOPY --link a dir /tmp/\n"
        )
    };
    let layers = || bench.engine.images().find("try").unwrap().diff_ids;
    bench.build(&dockerfile("one"));
    assert_eq!(bench.files(), "one 700 0:0 1\ntmp/ 1777 0:0\ntmp/a 644 0:0 a\ntmp/b 644 0:0 b\ntmp/one 1777 0:0 1");
    let linked = layers().pop();
    bench.build(&dockerfile("two"));
    assert_eq!(bench.carried_out(), 2, "the layer of the linked copy was there");
    let expected = "tmp/ 1777 0:0\ntmp/a 644 0:0 a\ntmp/b 644 0:0 b\ntmp/two 1777 0:0 2\ntwo 700 0:0 2";
    assert_eq!(bench.files(), expected);
    assert_eq!(layers().pop(), linked);
    // The folder keeps what it has below, and its mode.
    bench.write("dir/sub/new", "n");
    let text = "FROM scratch\nWORKDIR /tmp/sub/old\nCOPY --chmod=750 dir /x\nCOPY --link dir /x\nCOPY --link --chown=5:6 dir /tmp\n";
    bench.build(text);
    let files = bench.files();
    bench.build(&text.replace("--link ", ""));
    assert_eq!(bench.files(), files);
}

#[test]
fn result_of_another_build_is_not_pulled() {
    let bench = Bench::new();
    bench.write("a", "one");
    let id = bench.build("FROM scratch\nCOPY a /a").id.unwrap();
    let mut request = bench.request("FROM base\nCOPY a /b");
    let base = orch_dockerfile::evaluate::NamedContext::Image(id.to_string());
    request.evaluation.contexts.insert("base".into(), base);
    bench.run(&request).unwrap();
    assert_eq!(bench.files().matches("one").count(), 2);
    request.evaluation.platform.architecture = "other".into();
    assert!(bench.run(&request).unwrap_err().to_string().contains("not for linux/other"));
}

#[test]
fn new_folders_inherit_set_group_id() {
    let bench = Bench::new();
    bench.write("dir/app/a", "a");
    fs::set_permissions(bench.context().join("dir/app"), fs::Permissions::from_mode(0o2770)).unwrap();
    bench.build("FROM scratch\nCOPY --chown=7:8 dir /\nCOPY dir/app/a /app/n/\n");
    assert_eq!(bench.files(), "app/ 2770 7:8\napp/a 644 7:8 a\napp/n/ 2755 0:8\napp/n/a 644 0:0 a");
}
