//! Import circles between sibling modules of a crate: `a` uses `b`, and `b` uses `a`.
//!
//! A module is `foo.rs` with everything in `foo/`. Parent and child may use each other, and test code may use anything.

use std::collections::{BTreeMap, BTreeSet};

use super::File;
use super::source::split;

/// Circles that may stay: folder, modules, reason. A row that no longer describes a circle is a finding too.
pub const KNOWN: &[(&str, &str, &str)] = &[];

/// A module or an item by its path in the crate; the crate's root is the empty path.
type Path = Vec<String>;

/// One crate's modules, without test code.
#[derive(Default)]
struct Crate {
    /// What each module names: `crate::a::B`, `super::C`, …
    modules: BTreeMap<Path, Vec<Path>>,
    /// Names that a module imports, with their origin; children reach them through `super`, others through a re-export.
    imported: BTreeMap<Path, Path>,
}

/// Import circles that `known` does not list, and rows of `known` that are out of date.
#[must_use]
pub fn import_circles(files: &[File], known: &[(&str, &str, &str)]) -> Vec<String> {
    let roots = files.iter().filter_map(|f| f.path.strip_suffix("lib.rs").or(f.path.strip_suffix("main.rs")));
    let mut circles = BTreeMap::new();
    for source in roots.filter(|root| root.ends_with("src/")).collect::<BTreeSet<_>>() {
        for (folder, siblings) in read(files, source).imports() {
            let folder = [&[source.trim_end_matches('/').to_owned()], &folder[..]].concat().join("/");
            circles
                .extend(circles_of(&siblings).into_iter().map(|(circle, places)| ((folder.clone(), circle), places)));
        }
    }
    let is_known = |folder: &str, modules: &str| known.iter().any(|row| (row.0, row.1) == (folder, modules));
    let new = circles.iter().filter(|((folder, modules), _)| !is_known(folder, modules));
    let mut findings: Vec<String> =
        new.map(|((folder, modules), places)| format!("{folder}: circle of `{modules}`: {places}")).collect();
    for (folder, modules, reason) in known {
        if !circles.contains_key(&((*folder).to_owned(), (*modules).to_owned())) {
            findings.push(format!("{folder}: `{modules}` is not a circle; remove its row"));
        }
        if reason.is_empty() {
            findings.push(format!("{folder}: the row of `{modules}` has no reason"));
        }
    }
    findings
}

/// Reads the crate whose sources are below `source`.
fn read(files: &[File], source: &str) -> Crate {
    let mut read = Crate::default();
    let mut tests: Vec<Path> = Vec::new();
    for file in files {
        let Some(name) = file.path.strip_prefix(source).and_then(|name| name.strip_suffix(".rs")) else { continue };
        let root = matches!(name, "lib" | "main");
        let module: Path = if root { Path::new() } else { name.split('/').map(str::to_owned).collect() };
        let (code, _) = split(&file.text);
        let (tokens, test_modules) = without_tests(&tokens(&code));
        tests.extend(test_modules.into_iter().map(|name| [&module[..], &[name.to_owned()]].concat()));
        read.modules.insert(module, paths(&tokens));
    }
    read.modules.retain(|module, _| !tests.iter().any(|test| module.starts_with(test)));
    for (module, paths) in &read.modules {
        for path in paths {
            if let (Some(origin), Some(name)) = (read.absolute(module, path), path.last()) {
                read.imported.insert([&module[..], std::slice::from_ref(name)].concat(), origin);
            }
        }
    }
    read
}

/// Words, `::` and single characters.
fn tokens(code: &str) -> Vec<&str> {
    let part = |c: char| c.is_alphanumeric() || c == '_';
    let mut tokens = Vec::new();
    let mut rest = code.trim_start();
    while let Some(first) = rest.chars().next() {
        let length = match first {
            _ if part(first) => rest.find(|c| !part(c)).unwrap_or(rest.len()),
            ':' if rest.starts_with("::") => 2,
            _ => first.len_utf8(),
        };
        tokens.push(&rest[..length]);
        rest = rest[length..].trim_start();
    }
    tokens
}

/// The tokens without items under `#[cfg(test)]`, and the modules among these items.
fn without_tests<'a>(tokens: &[&'a str]) -> (Vec<&'a str>, Vec<&'a str>) {
    let (mut kept, mut modules) = (Vec::new(), Vec::new());
    let mut rest = tokens;
    while let [token, after @ ..] = rest {
        let Some(item) = rest.strip_prefix(&["#", "[", "cfg", "(", "test", ")", "]"]) else {
            kept.push(*token);
            rest = after;
            continue;
        };
        // An item ends at its `;` or with its block.
        let mut depth = 0_i32;
        let end = item.iter().position(|token| {
            depth += i32::from(matches!(*token, "{" | "(" | "[")) - i32::from(matches!(*token, "}" | ")" | "]"));
            depth <= 0 && matches!(*token, ";" | "}")
        });
        let (item, after) = item.split_at(end.map_or(item.len(), |end| end + 1));
        modules.extend(item.windows(2).filter(|pair| pair[0] == "mod").map(|pair| pair[1]));
        rest = after;
    }
    (kept, modules)
}

/// All paths of several parts that code names, in `use` and elsewhere.
fn paths(tokens: &[&str]) -> Vec<Path> {
    let mut found = Vec::new();
    let mut rest = tokens.iter();
    while let Some(token) = rest.next() {
        // `use<'a>` is no import.
        if *token == "use" && rest.as_slice().first() != Some(&"<") {
            use_tree(&mut rest, &[], &mut found);
        } else if rest.as_slice().first() == Some(&"::") {
            let mut path = vec![(*token).to_owned()];
            while let ["::", name, ..] = rest.as_slice()
                && name.starts_with(|c: char| c.is_alphabetic() || c == '_')
            {
                path.push((*name).to_owned());
                rest.nth(1);
            }
            found.push(path);
        }
    }
    found
}

/// The paths of a `use`, up to the end of this branch: `a::{B, c::D}` is `a::B` and `a::c::D`.
fn use_tree(tokens: &mut std::slice::Iter<'_, &str>, head: &[String], found: &mut Vec<Path>) {
    let mut path = head.to_vec();
    while let Some(token) = tokens.next() {
        match *token {
            "{" => {
                use_tree(tokens, &path, found);
                path.clear();
            }
            "," | "}" | ";" => {
                if path.len() > head.len() {
                    found.push(std::mem::replace(&mut path, head.to_vec()));
                }
                if *token != "," {
                    return;
                }
                path = head.to_vec();
            }
            "as" => _ = tokens.next(),
            "::" => {}
            name => path.push(name.to_owned()),
        }
    }
}

impl Crate {
    /// `path` as `module` writes it, from the crate's root; `None` in other crates.
    fn absolute(&self, module: &[String], path: &[String]) -> Option<Path> {
        let first = path.first()?;
        let child = || self.modules.contains_key(&[module, std::slice::from_ref(first)].concat());
        let mut absolute = match first.as_str() {
            "crate" => Path::new(),
            "self" | "super" => module.to_vec(),
            _ if child() => module.to_vec(),
            _ => return None,
        };
        for part in path {
            match part.as_str() {
                "crate" | "self" | "*" => {}
                "super" => _ = absolute.pop(),
                _ => absolute.push(part.clone()),
            }
        }
        Some(absolute)
    }

    /// The module that defines what `path` names.
    fn home(&self, mut path: Path) -> Path {
        // Re-exports of re-exports; two that name each other end here as well.
        for _ in 0..8 {
            let module = (0..=path.len()).rev().find(|n| self.modules.contains_key(&path[..*n])).unwrap_or(0);
            let Some(origin) = path.get(..=module).and_then(|item| self.imported.get(item)) else {
                path.truncate(module);
                break;
            };
            path = [&origin[..], &path[module + 1..]].concat();
        }
        path
    }

    /// The imports between siblings, by the folder that holds them.
    fn imports(&self) -> BTreeMap<Path, Imports> {
        let mut imports: BTreeMap<Path, Imports> = BTreeMap::new();
        for (module, paths) in &self.modules {
            for path in paths {
                let Some(home) = self.absolute(module, path).map(|path| self.home(path)) else { continue };
                let common = module.iter().zip(&home).take_while(|(a, b)| a == b).count();
                let (Some(user), Some(used)) = (module.get(common), home.get(common)) else { continue };
                let siblings = imports.entry(module[..common].to_vec()).or_default();
                let place = || format!("{}.rs uses {}", module.join("/"), path.join("::"));
                siblings.entry(user.clone()).or_default().entry(used.clone()).or_insert_with(place);
            }
        }
        imports
    }
}

/// Module → sibling that it uses → one place where it does.
type Imports = BTreeMap<String, BTreeMap<String, String>>;

/// The circles among siblings, each with the imports that close it.
fn circles_of(imports: &Imports) -> BTreeMap<String, String> {
    let mut circles = BTreeMap::new();
    for module in imports.keys() {
        let back = |other: &&String| reached(imports, other).contains(module);
        let circle: Vec<&String> = reached(imports, module).into_iter().filter(back).collect();
        let inside = circle.iter().flat_map(|user| &imports[*user]).filter(|(used, _)| circle.contains(used));
        let places: Vec<&str> = inside.map(|(_, place)| place.as_str()).collect();
        if !circle.is_empty() {
            circles
                .insert(circle.iter().map(|module| module.as_str()).collect::<Vec<_>>().join(" "), places.join("; "));
        }
    }
    circles
}

/// What a module uses, directly or through others.
fn reached<'a>(imports: &'a Imports, module: &'a String) -> BTreeSet<&'a String> {
    let mut reached = BTreeSet::new();
    let mut open = vec![module];
    while let Some(module) = open.pop() {
        open.extend(imports.get(module).into_iter().flat_map(BTreeMap::keys).filter(|used| reached.insert(*used)));
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The findings in a crate `x` with these files.
    fn findings(files: &[(&str, &str)]) -> Vec<String> {
        let root = ("lib.rs", "mod a;\nmod b;\npub use a::A;\n");
        let files = files.iter().chain([&root]).map(|(name, text)| File::new(&format!("x/src/{name}"), text));
        import_circles(&files.collect::<Vec<_>>(), &[])
    }

    #[test]
    fn two_modules_that_use_each_other_are_a_circle() {
        let found = findings(&[("a.rs", "use crate::b::B;\npub struct A;"), ("b.rs", "struct B(super::a::A);")]);
        assert_eq!(found, ["x/src: circle of `a b`: a.rs uses crate::b::B; b.rs uses super::a::A"]);
    }

    #[test]
    fn circle_is_found_through_a_nested_use_tree() {
        let tree = "use std::io;\nuse crate::{c::{self, C}, b::{d::{D as E}, F}};";
        assert_eq!(findings(&[("a.rs", tree), ("b.rs", "use super::a::*;")]).len(), 1);
    }

    #[test]
    fn circle_is_found_through_a_reexport() {
        assert_eq!(findings(&[("a.rs", "use crate::b::B;"), ("b.rs", "use crate::A;")]).len(), 1);
    }

    #[test]
    fn circle_inside_a_folder_is_found() {
        let inner = [("a.rs", "mod c;\nmod d;"), ("a/c.rs", "use super::d::D;"), ("a/d.rs", "use crate::a::c::C;")];
        assert!(findings(&inner)[0].starts_with("x/src/a: circle of `c d`"));
    }

    #[test]
    fn parent_and_child_are_no_circle() {
        let files =
            [("a.rs", "mod c;\nfn f() { c::g() }"), ("a/c.rs", "use super::f;\nuse crate::b::B;"), ("b.rs", "")];
        assert_eq!(findings(&files), Vec::<String>::new());
    }

    #[test]
    fn test_code_comments_and_texts_are_no_imports() {
        let test = "#[cfg(test)]\nmod tests { use crate::a::A; fn f() { g() } }";
        for b in [test, "#[cfg(test)]\nuse crate::a::{A};", "// crate::a::A\nconst B: &str = \"crate::a::A\";"] {
            assert_eq!(findings(&[("a.rs", "use crate::b::B;"), ("b.rs", b)]), Vec::<String>::new());
        }
        let file =
            [("a.rs", "use crate::b::B;"), ("b.rs", "#[cfg(test)]\nmod tests;"), ("b/tests.rs", "use crate::a::A;")];
        assert_eq!(findings(&file), Vec::<String>::new());
    }

    #[test]
    fn known_circle_passes_and_an_outdated_row_is_found() {
        let known = [("x/src", "a b", "one data model")];
        let files = |b| ["mod a; mod b;", "use crate::b::B;", b].into_iter().zip(["lib", "a", "b"]);
        let files = |b| files(b).map(|(text, name)| File::new(&format!("x/src/{name}.rs"), text)).collect::<Vec<_>>();
        assert_eq!(import_circles(&files("use crate::a::A;"), &known), Vec::<String>::new());
        assert_eq!(import_circles(&files(""), &known), ["x/src: `a b` is not a circle; remove its row"]);
    }
}
