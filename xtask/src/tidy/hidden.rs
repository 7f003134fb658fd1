//! The `tidy` rule that rejects new `#[doc(hidden)]` items.
//!
//! Other crates can use a hidden item, so it must keep working once it is released, although nobody can look it up.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{Delimiter, LineColumn, TokenStream, TokenTree};
use syn::spanned::Spanned;
use syn::{Attribute, ImplItem, Item, Type, UseTree};

use super::{Finding, Source};

/// The hidden items that must keep working, by their crate's folder. Each may be hidden once. Do not add to it.
const RELEASED: &[(&str, &[&str])] = &[
    ("mesh", &["Node::awaits_welcome"]),
    (
        "mqtt",
        &[
            "BrokerOptions::dial_with",
            "BrokerOptions::files",
            "BrokerOptions::held_bytes",
            "BrokerOptions::ports",
            "MosquittoConf::without_endpoints",
            "fuzz",
        ],
    ),
    ("nat", &["UpgradeRequest"]),
    (
        "peerchannel",
        &[
            "AtomicFile",
            "HeldUsage",
            "Holds",
            "Join::ignore_own_rights",
            "Mesh::hold",
            "Mesh::lost_right",
            "Mesh::purged",
            "Mesh::renew_epoch",
            "Subscribed::selective_history",
            "Subscribed::wait_for_keys",
            "Subscribed::with_republished",
            "UpgradeRequest",
            "WebSocketOptions::is_origin",
            "rename",
        ],
    ),
    ("resolver-service", &["DurableStore::on_backend"]),
    ("security", &["AtomicFile", "StretchedPassword::danger_low_cost", "X509File::read_bytes", "rename"]),
    ("store", &["Changes::hold", "Health::held", "HeldUsage", "Holds"]),
];

/// The names that each attribute applies to, by the attribute's position.
type Names = BTreeMap<LineColumn, Vec<String>>;

pub(crate) fn check(files: &[Source]) -> Vec<Finding> {
    let mut unused: BTreeSet<_> = RELEASED
        .iter()
        .flat_map(|(folder, names)| names.iter().map(|name| (*folder, (*name).to_owned())))
        .collect();
    let mut findings = Vec::new();
    for file in files {
        let Some(folder) = crate_folder(&file.name) else { continue };
        for (line, name) in hidden_items(&file.text) {
            let subject = name.as_ref().map_or_else(|| "this".to_owned(), |name| format!("`{name}`"));
            if !name.is_some_and(|name| unused.remove(&(folder, name))) {
                findings.push(Finding {
                    file: file.name.clone(),
                    line,
                    rule: "hidden item",
                    advice: format!("{subject} is `doc(hidden)`: document the item, or keep it private"),
                });
            }
        }
    }
    findings
}

/// Returns the folder below `crates/` of the crate that a Rust source file belongs to.
fn crate_folder(file: &str) -> Option<&str> {
    let (folder, _) = file.strip_prefix("crates/")?.strip_suffix(".rs")?.split_once("/src/")?;
    Some(folder)
}

/// Returns the line and the name of each hidden item. It has no name if [`name_items`] does not know its kind.
fn hidden_items(text: &str) -> Vec<(usize, Option<String>)> {
    if !text.contains("hidden") {
        return Vec::new();
    }
    // The compiler reports files that do not parse.
    let (Ok(tokens), Ok(parsed)) = (text.parse(), syn::parse_file(text)) else { return Vec::new() };
    let mut names = Names::new();
    name_items(&parsed.items, &mut names);
    let mut items = Vec::new();
    for start in hiding_attributes(tokens) {
        match names.remove(&start) {
            Some(names) => items.extend(names.into_iter().map(|name| (start.line, Some(name)))),
            None => items.push((start.line, None)),
        }
    }
    items
}

/// Returns the positions of the attributes that hide something. It reads tokens, so it also finds those in macros.
fn hiding_attributes(tokens: TokenStream) -> Vec<LineColumn> {
    let mut found = Vec::new();
    let mut pound = None;
    for token in tokens {
        match token {
            TokenTree::Punct(punct) if punct.as_char() == '#' => pound = Some(punct.span().start()),
            TokenTree::Punct(punct) if punct.as_char() == '!' => {}
            TokenTree::Group(group) => match pound.take() {
                Some(start) if group.delimiter() == Delimiter::Bracket && hides(group.stream()) => {
                    found.push(start);
                }
                _ => found.extend(hiding_attributes(group.stream())),
            },
            _ => pound = None,
        }
    }
    found
}

/// Returns whether an attribute's contents have a `doc(..)` with `hidden`, also inside `cfg_attr`.
fn hides(tokens: TokenStream) -> bool {
    let is_word = |token: &TokenTree, word: &str| matches!(token, TokenTree::Ident(ident) if ident == word);
    let tokens: Vec<_> = tokens.into_iter().collect();
    tokens.array_windows().any(|[name, arguments]| {
        let TokenTree::Group(arguments) = arguments else { return false };
        if is_word(name, "doc") {
            arguments.stream().into_iter().any(|argument| is_word(&argument, "hidden"))
        } else {
            is_word(name, "cfg_attr") && hides(arguments.stream())
        }
    })
}

/// Names the kinds of items that [`RELEASED`] has: modules, re-exports, fields and inherent methods.
fn name_items(items: &[Item], names: &mut Names) {
    for item in items {
        match item {
            Item::Mod(module) => {
                note(names, &module.attrs, &[module.ident.to_string()]);
                name_items(module.content.as_ref().map_or(&[], |(_, items)| items), names);
            }
            Item::Use(import) => note(names, &import.attrs, &imported(&import.tree)),
            Item::Struct(owner) => {
                for field in &owner.fields {
                    if let Some(name) = &field.ident {
                        note(names, &field.attrs, &[format!("{}::{name}", owner.ident)]);
                    }
                }
            }
            Item::Impl(block) if block.trait_.is_none() => {
                let Type::Path(owner) = &*block.self_ty else { continue };
                let Some(owner) = owner.path.segments.last() else { continue };
                for item in &block.items {
                    if let ImplItem::Fn(method) = item {
                        note(names, &method.attrs, &[format!("{}::{}", owner.ident, method.sig.ident)]);
                    }
                }
            }
            _ => {}
        }
    }
}

fn note(names: &mut Names, attributes: &[Attribute], items: &[String]) {
    for attribute in attributes {
        names.insert(attribute.span().start(), items.to_vec());
    }
}

/// Returns the names that a `use` tree introduces.
fn imported(tree: &UseTree) -> Vec<String> {
    match tree {
        UseTree::Path(path) => imported(&path.tree),
        UseTree::Name(name) => vec![name.ident.to_string()],
        UseTree::Rename(rename) => vec![rename.rename.to_string()],
        UseTree::Glob(_) => vec!["*".to_owned()],
        UseTree::Group(group) => group.items.iter().flat_map(imported).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(name: &str, text: &str) -> Vec<String> {
        check(&[Source { name: name.into(), text: text.into() }]).iter().map(ToString::to_string).collect()
    }

    fn count(text: &str) -> usize {
        findings("crates/store/src/lib.rs", text).len()
    }

    #[test]
    fn finding_names_the_item_and_the_remedy() {
        assert_eq!(
            findings(
                "crates/a/src/b.rs",
                "impl A {\n    /// Text.\n    #[doc(hidden)]\n    pub fn b() {}\n}"
            ),
            [
                "crates/a/src/b.rs:3: hidden item: `A::b` is `doc(hidden)`: document the item, or keep it private"
            ]
        );
    }

    #[test]
    fn every_spelling_and_place_is_reported() {
        for text in [
            "#[doc(hidden)] pub fn a() {}",
            "#[doc(hidden, alias = \"b\")] pub struct A;",
            "#[doc(alias = \"b\", hidden)] pub struct A;",
            "#[cfg_attr(unix, doc(hidden))] pub mod a;",
            "#[cfg_attr(unix, must_use, cfg_attr(not(test), doc(hidden)))] pub struct A;",
            "#![doc(hidden)]",
            "pub mod a { #![doc(hidden)] }",
            "#[doc(hidden)] pub use a::*;",
            "#[doc(hidden)] impl Changes { pub fn hold() {} }",
            "pub enum A { #[doc(hidden)] B }",
            "pub struct A(#[doc(hidden)] pub u8);",
            "pub trait A { #[doc(hidden)] fn b(); }",
            "macro_rules! a { ($b:ident) => { #[doc(hidden)] pub struct $b; } }",
        ] {
            assert_eq!(count(text), 1, "{text}");
        }
    }

    #[test]
    fn released_items_are_allowed() {
        let text = "#[doc(hidden)] pub use holds::{HeldUsage, Holds};
            pub struct Health { #[doc(hidden)] pub held: u8 }
            mod changes { impl Changes { #[doc(hidden)] pub fn hold() {} } }";
        assert_eq!(count(text), 0);
    }

    #[test]
    fn released_item_makes_no_room_for_another() {
        for text in [
            "impl Changes { #[doc(hidden)] pub fn release() {} }",
            "impl Log { #[doc(hidden)] pub fn hold() {} }",
            "#[doc(hidden)] pub use holds::{Holds, Other};",
            "#[doc(hidden)] pub use holds::Holds as Other;",
            "#[doc(hidden)] pub use holds::Holds; pub mod a { #[doc(hidden)] pub use b::Holds; }",
            // It is released in another crate.
            "#[doc(hidden)] pub mod fuzz;",
        ] {
            assert_eq!(count(text), 1, "{text}");
        }
    }

    #[test]
    fn mere_mentions_and_other_files_are_ignored() {
        for text in [
            "/// Not `#[doc(hidden)]`.\npub struct A;",
            "const A: &str = \"#[doc(hidden)]\";",
            "#[doc(alias = \"hidden\")] #[cfg_attr(hidden, doc(inline))] pub use a::B;",
            "fn a() { [doc(hidden)]; }",
        ] {
            assert_eq!(count(text), 0, "{text}");
        }
        for name in ["crates/a/tests/b.rs", "crates/a/src/b.md", "xtask/src/a.rs"] {
            assert_eq!(findings(name, "#[doc(hidden)] pub fn a() {}"), [""; 0]);
        }
    }
}
