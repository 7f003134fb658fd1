//! The `tidy` rule that keeps the top-level modules of a crate, and the parts of a large module, in
//! dependency order.
//!
//! A module may refer to itself and to the modules before it in [`LAYOUTS`]. Paths are read from tokens
//! rather than from a syntax tree, so `use` trees, inline paths and macro arguments are all covered, while
//! comments and doc links are not.
//!
//! A path must name the module that owns the item. Re-exports from the root, and globs or aliases of the
//! root, are rejected because they hide the owning module.

use proc_macro2::{Delimiter, Spacing, TokenStream, TokenTree};
use syn::Item;

use super::sources::is_test_module;
use super::{Finding, Source};

/// The allowed dependency order of the modules in one crate, or of the children of one module.
struct Layout {
    /// The crate's source folder, relative to the repository and with a trailing slash.
    src: &'static str,
    /// The path of the module whose children are ordered. The other fields call this module the root. Empty
    /// for the crate root.
    root: &'static [&'static str],
    /// The names of all modules that this layout orders. Each may refer only to itself and to those listed
    /// before it.
    layers: &'static [&'static str],
    /// Restricted types, as pairs of `(type, module)`. Only the named child module and the root's own file
    /// may mention the type.
    confined: &'static [(&'static str, &'static str)],
    /// Maximum number of `.rs` files directly in the folder of the module `root`, including that module's own
    /// file.
    loose_files_max: usize,
}

const LAYOUTS: &[Layout] = &[
    Layout {
        src: "crates/peerchannel/src/",
        root: &[],
        layers: &[
            "types",
            "platform",
            "dispatch",
            "net",
            "host",
            "replay",
            "archive",
            "outbox",
            "values",
            "sealing",
            "requests",
            "credentials",
            "driver",
            "api",
            "service",
            "channel",
            "typed",
            "request",
            "direct",
            "filter",
            "membership",
            "security",
            "options",
            "diagnostics",
            "error",
            "resolver",
            "store",
        ],
        confined: &[],
        loose_files_max: 1,
    },
    Layout {
        src: "crates/mesh/src/",
        root: &[],
        layers: &[
            // Public value types.
            "time",
            "config",
            "me",
            "stats",
            "incomplete",
            "input",
            "output",
            "batched",
            "attributed",
            "publish_error",
            // Components.
            "context",
            "links",
            "store",
            "membership",
            "policy",
            "overlay",
            "broadcast",
            "epochs",
            "best_effort",
            "publish",
            "history",
            "direct",
            "node",
        ],
        confined: &[("Node", "node")],
        loose_files_max: 12,
    },
    Layout {
        src: "crates/mesh/src/",
        root: &["broadcast"],
        layers: &[
            "env",
            "uncertified",
            "stream",
            "order",
            "baseline",
            "chunked",
            "tree",
            "swarm",
            "selection",
            "repair",
            "dispatch",
        ],
        confined: &[("Broadcast", "dispatch")],
        loose_files_max: 4,
    },
];

/// The path of this source file, which findings cite as the location of the `LAYOUTS` table.
const TABLE: &str = "xtask/src/tidy/layers.rs";

pub(crate) fn check(files: &[Source]) -> Vec<Finding> {
    LAYOUTS.iter().flat_map(|layout| layout.check(files)).collect()
}

impl Layout {
    fn check(&self, files: &[Source]) -> Vec<Finding> {
        let mut findings = self.check_table(files);
        let (folder, mut loose_files) = (self.folder(), 0);
        for file in files {
            let Some(path) = file.name.strip_prefix(&folder).and_then(|name| name.strip_suffix(".rs")) else {
                continue;
            };
            loose_files += usize::from(!path.contains('/'));
            // The `syntax` rule reports files that do not parse.
            let Ok(tokens) = file.text.parse() else { continue };
            let mut module: Vec<_> = self.root.iter().map(|name| (*name).to_owned()).collect();
            if file.name != self.root_file() {
                module.extend(path.strip_suffix("/mod").unwrap_or(path).split('/').map(str::to_owned));
            }
            Scan { layout: self, file, findings: &mut findings }.tokens(tokens, &module, Scope::Code);
        }
        if loose_files > self.loose_files_max {
            let max = self.loose_files_max;
            let advice =
                format!("{loose_files} `.rs` files, at most {max}: move some into a module's folder");
            findings.push(Finding { file: folder, line: 0, rule: "loose files", advice });
        }
        findings
    }

    /// Checks that `layers` lists exactly the child modules that the module `root` declares.
    fn check_table(&self, files: &[Source]) -> Vec<Finding> {
        let root = self.root_file();
        let parsed = files.iter().find(|file| file.name == root).map(|file| syn::parse_file(&file.text));
        let items = parsed.and_then(Result::ok).map_or_else(Vec::new, |file| file.items);
        let declared: Vec<_> = items
            .iter()
            .filter_map(|item| match item {
                Item::Mod(module) if !is_test_module(module) => Some(&module.ident),
                _ => None,
            })
            .collect();

        let unlisted = declared.iter().filter(|name| self.rank(&name.to_string()).is_none());
        let unlisted = unlisted.map(|name| Finding {
            file: root.clone(),
            line: name.span().start().line,
            rule: "layer table",
            advice: format!("add `{name}` to the table in {TABLE}"),
        });
        let stale = self.layers.iter().filter(|layer| !declared.iter().any(|name| name == layer));
        let stale = stale.map(|layer| Finding {
            file: TABLE.to_owned(),
            line: 0,
            rule: "layer table",
            advice: format!("remove `{layer}`: {root} declares no such module"),
        });
        unlisted.chain(stale).collect()
    }

    fn folder(&self) -> String {
        self.root.iter().fold(self.src.to_owned(), |folder, name| folder + name + "/")
    }

    fn root_file(&self) -> String {
        self.folder() + if self.root.is_empty() { "lib.rs" } else { "mod.rs" }
    }

    fn rank(&self, module: &str) -> Option<usize> {
        self.layers.iter().position(|layer| *layer == module)
    }
}

/// The state for checking one file. In its methods, `module` is the path of the module that contains the
/// tokens.
struct Scan<'a> {
    layout: &'a Layout,
    file: &'a Source,
    findings: &'a mut Vec<Finding>,
}

/// The kind of token group, which determines what its identifiers can refer to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Code,
    /// An enum body, whose identifiers declare variants.
    Variants,
}

impl Scope {
    /// Returns the scope of a group that follows these tokens.
    fn after(before: &[TokenTree]) -> Self {
        let mut head = before.iter().rev().take_while(|token| !matches!(token, TokenTree::Group(_)));
        if head.any(|token| is(token, "enum")) { Self::Variants } else { Self::Code }
    }
}

impl Scan<'_> {
    fn tokens(&mut self, tokens: TokenStream, module: &[String], scope: Scope) {
        let tokens: Vec<_> = tokens.into_iter().collect();
        let own = module.get(self.layout.root.len()).map_or("", String::as_str);
        for (index, token) in tokens.iter().enumerate() {
            let (before, rest) = tokens.split_at(index);
            match (before, token) {
                ([.., keyword, TokenTree::Ident(name)], TokenTree::Group(body)) if is(keyword, "mod") => {
                    self.tokens(body.stream(), &[module, &[name.to_string()]].concat(), Scope::Code);
                }
                (_, TokenTree::Group(group)) => self.tokens(group.stream(), module, Scope::after(before)),
                // The root may refer to everything. An unlisted module is reported once.
                _ if self.layout.rank(own).is_none() => {}
                _ if starts_relative_path(before, rest) => self.path(rest, module.len(), own),
                _ if scope == Scope::Variants || ends_with_type_prefix(before) => {}
                _ => self.confined_type(token, own),
            }
        }
    }

    /// Checks a path or `use` tree. `own` is the module that contains it, and `depth` is how many modules
    /// below the crate root the path starts. Paths that lead outside the layout's root are ignored.
    fn path(&mut self, tokens: &[TokenTree], depth: usize, own: &str) {
        let Some((first, rest)) = tokens.split_first() else { return };
        let root = self.layout.root;
        let depth = match first {
            TokenTree::Group(tree) if tree.delimiter() == Delimiter::Brace => {
                let tree: Vec<_> = tree.stream().into_iter().collect();
                for branch in tree.split(|token| is(token, ",")) {
                    self.path(branch, depth, own);
                }
                return;
            }
            _ if is(first, "crate") => 0,
            _ if is(first, "super") => depth.saturating_sub(1),
            _ if is(first, "self") => depth,
            _ if depth == root.len() => return self.root_item(first, own),
            _ if root.get(depth).is_some_and(|name| is(first, name)) => depth + 1,
            _ => return,
        };
        match after_separator(rest) {
            Some(rest) => self.path(rest, depth, own),
            None if depth == root.len() => self.root_item(first, own),
            None => {}
        }
    }

    /// Checks a reference from the module `own` to `name`, a direct child of the layout's root module.
    /// Reports it if `name` is not a listed module, or comes after `own` in the layer order.
    fn root_item(&mut self, name: &TokenTree, own: &str) {
        match self.layout.rank(&name.to_string()) {
            None => {
                let advice = format!("`{name}` is not a listed module: name the module that owns the item");
                self.report(name, "root import", advice);
            }
            rank if rank > self.layout.rank(own) => {
                let advice = format!("`{own}` must not refer to `{name}`, which comes after it in {TABLE}");
                self.report(name, "layer order", advice);
            }
            Some(_) => {}
        }
    }

    fn confined_type(&mut self, token: &TokenTree, own: &str) {
        for (name, owner) in self.layout.confined {
            if is(token, name) && own != *owner {
                let advice = format!(
                    "only `{owner}/` and {} may implement or mention `{name}`",
                    self.layout.root_file()
                );
                self.report(token, "confined type", advice);
            }
        }
    }

    fn report(&mut self, at: &TokenTree, rule: &'static str, advice: String) {
        let line = at.span().start().line;
        self.findings.push(Finding { file: self.file.name.clone(), line, rule, advice });
    }
}

/// Returns whether `rest` starts with `crate`, `super` or `self` as the first segment of a path.
fn starts_relative_path(before: &[TokenTree], rest: &[TokenTree]) -> bool {
    let [first, after @ ..] = rest else { return false };
    let is_continuation = before.last_chunk::<2>().is_some_and(|last| after_separator(last).is_some());
    // `use crate as root`, but not the cast `self as u8`.
    let is_alias = !is(first, "self") && after.first().is_some_and(|next| is(next, "as"));
    ["crate", "super", "self"].iter().any(|keyword| is(first, keyword))
        && !is_continuation
        && (is_alias || after_separator(after).is_some())
}

/// Returns whether the tokens end with a type name and `::`, as in `Key::`. The next token is then a variant
/// or an associated item.
fn ends_with_type_prefix(tokens: &[TokenTree]) -> bool {
    matches!(tokens.last_chunk::<3>(), Some([TokenTree::Ident(name), separator @ ..])
        if after_separator(separator).is_some() && name.to_string().starts_with(char::is_uppercase))
}

/// Returns the tokens after a leading `::`.
fn after_separator(tokens: &[TokenTree]) -> Option<&[TokenTree]> {
    match tokens {
        [first @ TokenTree::Punct(colon), second, rest @ ..]
            if is(first, ":") && colon.spacing() == Spacing::Joint && is(second, ":") =>
        {
            Some(rest)
        }
        _ => None,
    }
}

/// Returns whether a token is this identifier or punctuation character.
fn is(token: &TokenTree, text: &str) -> bool {
    match token {
        TokenTree::Ident(ident) => ident == text,
        TokenTree::Punct(punct) => text.chars().eq([punct.as_char()]),
        TokenTree::Group(_) | TokenTree::Literal(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAYOUT: Layout = Layout {
        src: "src/",
        root: &[],
        layers: &["config", "links", "overlay", "node"],
        confined: &[("Node", "node")],
        loose_files_max: 12,
    };
    const LIB: &str = "mod config;\nmod links;\nmod node;\nmod overlay;\npub use node::Node;\n";

    fn findings(lib: &str, files: &[(&str, &str)]) -> Vec<Finding> {
        let source =
            |(name, text): &(&str, &str)| Source { name: format!("src/{name}"), text: (*text).into() };
        LAYOUT.check(&[("lib.rs", lib)].iter().chain(files).map(source).collect::<Vec<_>>())
    }

    #[track_caller]
    fn check(name: &str, code: &str, expected: &[&str]) {
        let rules: Vec<_> = findings(LIB, &[(name, code)]).iter().map(|finding| finding.rule).collect();
        assert_eq!(rules, expected, "{name}: {code}");
    }

    #[test]
    fn module_may_refer_to_itself_and_earlier_modules() {
        check("links/dial.rs", "use crate::{config::Config, links::{self, Link}};", &[]);
        check("links/dial.rs", "use super::{overlay, *}; use super::super::config::Config;", &[]);
        check("links/mod.rs", "use self::overlay::A; mod tests { use super::*; }", &[]);
        check("links/a/b.rs", "use super::super::overlay; use other::overlay::A;", &[]);
        check("config.rs", "pub(crate) fn f(self) -> u8 { self as u8 } pub(super) struct A;", &[]);
    }

    #[test]
    fn every_form_of_reference_to_a_later_module_is_reported() {
        for code in [
            "use crate::overlay::View;",
            "pub(crate) use crate::overlay as other;",
            "use crate::{config::Config, {overlay::{View, shuffle}}};",
            "use {std::fmt, crate::overlay::View};",
            "use super::super::overlay::View;",
            "use self::super::{Link, super::overlay::View};",
            "fn f(view: crate::overlay::View) {}",
            "fn f() { Vec::<crate::overlay::View>::new(); }",
            "fn f() { assert!(matches!(a, crate::overlay::View { .. })); }",
            "macro_rules! m { () => { $crate::overlay::shuffle() }; }",
            "#[cfg(test)] mod tests { use super::super::super::overlay::View; }",
        ] {
            check("links/dial.rs", code, &["layer order"]);
        }
        check("links/mod.rs", "use super::overlay::View;", &["layer order"]);
        check("config.rs", "use super::links::Link;", &["layer order"]);
    }

    #[test]
    fn layer_violation_is_reported_with_its_line_and_both_modules() {
        let found = findings(LIB, &[("links/mod.rs", "use crate::{\n    config,\n    overlay,\n};")]);
        let expected = "src/links/mod.rs:3: layer order: `links` must not refer to `overlay`";
        assert!(found[0].to_string().starts_with(expected), "{found:?}");
    }

    #[test]
    fn re_exports_globs_and_aliases_of_the_root_are_rejected() {
        for code in [
            "use crate::Config;",
            "fn f() -> super::View {}",
            "use crate::*;",
            "use super::*;",
            "use crate as root;",
            "use crate::{self as root};",
        ] {
            check("links/mod.rs", code, &["root import"]);
        }
    }

    #[test]
    fn layer_check_ignores_comments_doc_links_and_strings() {
        let code =
            "//! [`Node`](crate::Node)\n/// [`crate::overlay`]\nconst A: &str = \"crate::node\"; // Node";
        check("links/mod.rs", code, &[]);
    }

    #[test]
    fn layer_table_must_list_exactly_the_declared_modules() {
        let texts = |lib: &str| findings(lib, &[]).iter().map(Finding::to_string).collect::<Vec<_>>();
        for module in ["mod store;", "pub mod store {}"] {
            let expected = format!("src/lib.rs:6: layer table: add `store` to the table in {TABLE}");
            assert_eq!(texts(&format!("{LIB}{module}")), [expected]);
        }
        let expected = format!("{TABLE}: layer table: remove `links`: src/lib.rs declares no such module");
        assert_eq!(texts(&LIB.replace("mod links;", "")), [expected]);
        assert_eq!(findings(&format!("{LIB}#[cfg(test)] mod tests {{ use super::*; }}"), &[]), []);
    }

    #[test]
    fn layer_order_also_applies_to_inline_modules_of_the_crate_root() {
        let lib = LIB.replace("mod config;", "mod config { use crate::links::Link; }");
        assert_eq!(findings(&lib, &[])[0].rule, "layer order");
    }

    #[test]
    fn restricted_type_used_outside_its_module_is_reported() {
        for code in [
            "impl Node {}",
            "impl fmt::Debug for Node {}",
            "fn f(node: &mut Node) {}",
            "fn f() { vec![Node::new()]; }",
        ] {
            check("overlay/shuffle.rs", code, &["confined type"]);
            check("node/view.rs", code, &[]);
        }
        check("overlay/mod.rs", "use crate::node::Node as Core;", &["layer order", "confined type"]);
        check("overlay/mod.rs", "fn f(node: NodeId) {}", &[]);
    }

    #[test]
    fn variant_may_share_the_name_of_a_restricted_type() {
        check("overlay/mod.rs", "enum Key<T> { A, Node(T) } fn f() { Key::Node(1); Self::Node(2); }", &[]);
        check("overlay/mod.rs", "enum Key { Core(Node) }", &["confined type"]);
        check("overlay/mod.rs", "enum Key {} struct A { core: Node }", &["confined type"]);
    }

    #[test]
    fn layer_order_also_applies_to_submodules() {
        const PARTS: Layout = Layout {
            src: "src/",
            root: &["overlay"],
            layers: &["view", "swap", "dispatch"],
            confined: &[("Overlay", "dispatch")],
            loose_files_max: 2,
        };
        let root = "mod dispatch; mod swap; mod view; pub(crate) use self::dispatch::Overlay;";
        for (name, code, expected) in [
            ("overlay/swap/a.rs", "use crate::{links::Link, overlay::view::View};", &[][..]),
            ("overlay/swap/a.rs", "use super::{dispatch, super::view};", &[]),
            ("overlay/view.rs", "use super::super::swap::Swap;", &[]),
            ("overlay/dispatch/a.rs", "impl Overlay {}", &[]),
            ("node/a.rs", "use crate::overlay::Overlay;", &[]),
            ("overlay/view.rs", "use crate::overlay::swap::Swap;", &["layer order"]),
            ("overlay/view.rs", "use super::swap::Swap;", &["layer order"]),
            ("overlay/view/a.rs", "use super::super::super::{overlay::{swap}};", &["layer order"]),
            ("overlay/view/a.rs", "use crate::overlay::Swap;", &["root import"]),
            ("overlay/view/a.rs", "use crate::overlay as parts;", &["root import"]),
            ("overlay/view/a.rs", "impl Overlay {}", &["confined type"]),
            ("overlay/mod.rs", "mod dispatch; mod other; mod swap; mod view;", &["layer table"]),
        ] {
            let files = [(name, code), ("overlay/mod.rs", root)]
                .map(|(name, text)| Source { name: format!("src/{name}"), text: text.into() });
            let rules: Vec<_> = PARTS.check(&files).iter().map(|finding| finding.rule).collect();
            assert_eq!(rules, expected, "{name}: {code}");
        }
    }

    #[test]
    fn too_many_top_level_files_are_reported() {
        let rules = |beside_lib: usize| {
            let names: Vec<_> = (0..beside_lib).map(|index| format!("m{index}.rs")).collect();
            let mut files = vec![("links/mod.rs", ""), ("notes.md", "")];
            files.extend(names.iter().map(|name| (name.as_str(), "")));
            findings(LIB, &files).iter().map(|finding| finding.rule).collect::<Vec<_>>()
        };
        assert!(rules(11).is_empty());
        assert_eq!(rules(12), ["loose files"]);
    }
}
