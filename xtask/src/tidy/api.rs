//! The `tidy` rules for the documentation of public items.
//!
//! The docs must state a number's unit, an option's default, the source of a limit, and what happens when a
//! future is dropped. The compiler and clippy already check that docs exist and list errors.

use syn::spanned::Spanned;
use syn::{
    Attribute, Expr, Fields, FnArg, ImplItem, Item, ItemStruct, Lit, Meta, ReturnType, Signature, TraitItem,
    Type, Visibility,
};

use super::{Finding, Source};

/// Crates that have no builders. In all other crates, a method that takes and returns `Self` is checked as a
/// builder option.
const VALUE_CRATES: [&str; 2] = ["crates/wire/", "crates/mesh/"];
/// Name suffixes of structs that hold options.
const OPTIONS: [&str; 4] = ["Config", "Options", "Limits", "Settings"];
/// The numeric types whose docs must state a unit.
const NUMBERS: [&str; 9] = ["u8", "u16", "u32", "u64", "u128", "usize", "i64", "f32", "f64"];
/// Words that satisfy the rule that a number's doc must state its unit, although they are not plurals like
/// "bytes". They are unit symbols and names of dimensionless numbers.
const KINDS: [&str; 17] = [
    "bits",
    "code",
    "incarnation",
    "index",
    "line",
    "many",
    "ms",
    "nonce",
    "number",
    "percent",
    "port",
    "ratio",
    "round",
    "s",
    "seed",
    "share",
    "version",
];
/// Words that end in "s" but must not be mistaken for a plural unit such as "bytes".
const NO_PLURALS: [&str; 12] = [
    "this", "does", "always", "goes", "says", "takes", "holds", "keeps", "gives", "adds", "others",
    "whatever",
];

/// Checks the public items of a library's source file.
pub(crate) fn check(file: &Source) -> Vec<Finding> {
    let is_library = file.name.starts_with("crates/") && file.name.contains("/src/");
    let is_program =
        ["crates/c/", "crates/cli/", "crates/examples/", "crates/fuzz/", "crates/js/", "crates/python/"]
            .iter()
            .any(|folder| file.name.starts_with(folder));
    if !is_library || is_program || file.name.contains("/generated/") || !file.name.ends_with(".rs") {
        return Vec::new();
    }
    match syn::parse_file(&file.text) {
        Ok(parsed) => {
            let mut check = Check { file, findings: Vec::new() };
            if file.name.ends_with("/src/lib.rs") && !has_example(&doc(&parsed.attrs)) {
                let advice = "show on the front page how the crate is used, with an example that is run";
                check.find(&parsed, "front page", advice.into());
            }
            check.items(&parsed.items);
            check.findings
        }
        Err(e) => vec![Finding {
            file: file.name.clone(),
            line: e.span().start().line,
            rule: "syntax",
            advice: e.to_string(),
        }],
    }
}

struct Check<'a> {
    file: &'a Source,
    findings: Vec<Finding>,
}

impl Check<'_> {
    fn find(&mut self, at: &impl Spanned, rule: &'static str, advice: String) {
        let line = at.span().start().line;
        self.findings.push(Finding { file: self.file.name.clone(), line, rule, advice });
    }

    fn items(&mut self, items: &[Item]) {
        for item in items {
            match item {
                Item::Fn(f) if is_public(&f.vis, &f.attrs) => self.function(&f.sig, &f.attrs),
                Item::Const(c) if is_public(&c.vis, &c.attrs) => self.constant(&c.ident, &c.ty, &c.attrs),
                Item::Struct(s) if is_public(&s.vis, &s.attrs) => self.structure(s),
                Item::Enum(e) if is_public(&e.vis, &e.attrs) => {
                    for variant in &e.variants {
                        self.fields(&variant.fields, &doc(&variant.attrs), true);
                    }
                }
                Item::Trait(t) if is_public(&t.vis, &t.attrs) => {
                    for item in &t.items {
                        if let TraitItem::Fn(f) = item {
                            self.function(&f.sig, &f.attrs);
                        }
                    }
                }
                Item::Impl(i) if i.trait_.is_none() && !is_hidden(&i.attrs) => {
                    for item in &i.items {
                        match item {
                            ImplItem::Fn(f) if is_public(&f.vis, &f.attrs) => self.function(&f.sig, &f.attrs),
                            ImplItem::Const(c) if is_public(&c.vis, &c.attrs) => {
                                self.constant(&c.ident, &c.ty, &c.attrs);
                            }
                            _ => {}
                        }
                    }
                }
                Item::Mod(m) if !is_hidden(&m.attrs) => {
                    self.items(m.content.as_ref().map_or(&[], |(_, items)| items));
                }
                _ => {}
            }
        }
    }

    fn function(&mut self, signature: &Signature, attributes: &[Attribute]) {
        let (name, doc) = (&signature.ident, doc(attributes));
        // A doc that links to another item may leave the details to that item.
        let elsewhere = doc.contains("See [") || doc.contains("see [");
        if signature.asyncness.is_some()
            && !elsewhere
            && !["Dropping", "Cancel safe"].iter().any(|words| doc.contains(words))
        {
            let advice = format!("say what dropping the future of `{name}` leaves undone");
            self.find(name, "cancellation", advice);
        }
        let arguments = signature.inputs.iter().filter_map(|input| match input {
            FnArg::Typed(argument) => Some(&*argument.ty),
            FnArg::Receiver(_) => None,
        });
        let returned = match &signature.output {
            ReturnType::Type(_, returned) => Some(&**returned),
            ReturnType::Default => None,
        };
        let numbers = arguments.clone().chain(returned).any(is_number);
        if numbers && !elsewhere && !states_unit(&format!("{name} {doc}")) {
            self.find(name, "unit", format!("say what the numbers of `{name}` count, and from where"));
        }
        let consumes =
            signature.receiver().is_some_and(|own| !matches!(own.kind, syn::ReceiverKind::Reference(..)));
        let sets =
            consumes && arguments.count() > 0 && returned.is_some_and(|kind| is_named(kind, &["Self"]));
        let is_value = VALUE_CRATES.iter().any(|prefix| self.file.name.starts_with(prefix));
        if sets && !is_value && !states_default(&doc) {
            self.find(name, "default", format!("say what holds without `{name}`: \"Default: …\""));
        }
    }

    fn constant(&mut self, name: &syn::Ident, kind: &Type, attributes: &[Attribute]) {
        let doc = doc(attributes).trim().replace('\n', " ");
        if is_number(kind) && !states_unit(&format!("{name} {doc}")) {
            self.find(name, "unit", format!("say what `{name}` counts"));
        }
        let is_limit = is_number(kind) || is_named(kind, &["Duration"]);
        if is_limit && ![":", "(", ". ", "so that "].iter().any(|reason| doc.contains(reason)) {
            let advice = "say why it is so much: an RFC, a paper, a measurement, what fits, or \"a guess\"";
            self.find(name, "source", format!("`{name}`: {advice}"));
        }
    }

    fn structure(&mut self, item: &ItemStruct) {
        let (name, whole) = (item.ident.to_string(), doc(&item.attrs));
        // A tuple field has no doc of its own, so the struct's doc counts for it.
        self.fields(&item.fields, if matches!(item.fields, Fields::Unnamed(_)) { &whole } else { "" }, false);
        let has_options = !name.starts_with("Invalid") && OPTIONS.iter().any(|end| name.ends_with(end));
        for field in item.fields.iter().filter(|field| has_options && is_public(&field.vis, &field.attrs)) {
            if !states_default(&doc(&field.attrs)) && !states_default(&whole) {
                self.find(field, "default", format!("say what the default is of this field of `{name}`"));
            }
        }
    }

    /// Checks that each public numeric field states a unit. The unit may be in the field's own doc or in
    /// `whole`, the doc of the enclosing item. If `all` is set, every field counts as public, as in an enum
    /// variant.
    fn fields(&mut self, fields: &Fields, whole: &str, all: bool) {
        for field in fields {
            let name = field.ident.as_ref().map_or_default(ToString::to_string);
            let said = format!("{name} {whole} {}", doc(&field.attrs));
            if (all || is_public(&field.vis, &field.attrs)) && is_number(&field.ty) && !states_unit(&said) {
                self.find(field, "unit", format!("say what `{name}` counts: bytes, seconds, messages, …"));
            }
        }
    }
}

fn is_public(visibility: &Visibility, attributes: &[Attribute]) -> bool {
    matches!(visibility, Visibility::Public(_)) && !is_hidden(attributes)
}

/// Returns whether an item is `#[cfg(test)]` or `#[doc(hidden)]`.
fn is_hidden(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| match &attribute.meta {
        Meta::List(list) => {
            let inside = list.tokens.to_string();
            (list.path.is_ident("cfg") && inside == "test")
                || (list.path.is_ident("doc") && inside == "hidden")
        }
        _ => false,
    })
}

fn doc(attributes: &[Attribute]) -> String {
    let mut doc = String::new();
    for attribute in attributes {
        if let Meta::NameValue(pair) = &attribute.meta
            && pair.path.is_ident("doc")
            && let Expr::Lit(literal) = &pair.value
            && let Lit::Str(line) = &literal.lit
        {
            doc += &line.value();
            doc.push('\n');
        }
    }
    doc
}

/// Returns whether `doc` has a doc test that is run, not just compiled.
fn has_example(doc: &str) -> bool {
    doc.lines()
        .filter(|line| line.trim_start().starts_with("```"))
        .step_by(2)
        .any(|fence| fence.trim() == "```")
}

fn is_number(kind: &Type) -> bool {
    is_named(kind, &NUMBERS)
}

fn is_named(kind: &Type, names: &[&str]) -> bool {
    matches!(kind, Type::Path(path) if names.iter().any(|name| path.path.is_ident(name)))
}

fn states_default(doc: &str) -> bool {
    let doc = doc.to_lowercase();
    doc.contains("default") || doc.contains("without ")
}

/// Returns whether `text` names a unit: a plural such as bytes, seconds or members, or a word in `KINDS`.
fn states_unit(text: &str) -> bool {
    text.split(|c: char| !c.is_ascii_alphabetic()).map(str::to_lowercase).any(|word| {
        let is_plural =
            word.len() > 3 && word.ends_with('s') && !word.ends_with("ss") && !word.ends_with("us");
        KINDS.contains(&word.as_str()) || (is_plural && !NO_PLURALS.contains(&word.as_str()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(code: &str) -> Vec<&'static str> {
        let file = Source { name: "crates/transport/src/a.rs".into(), text: code.into() };
        check(&file).into_iter().map(|finding| finding.rule).collect()
    }

    #[test]
    fn public_docs_must_state_units_defaults_cancel_safety_and_the_sources_of_limits() {
        let cases: [(&str, &[&str]); 12] = [
            ("/// Most.\npub const MAX: usize = 3;", &["unit", "source"]),
            ("/// Most links: a guess.\npub const MAX: usize = 3;", &[]),
            ("/// Longest wait.\npub const WAIT: Duration = S;", &["source"]),
            ("pub enum E { /// Too large.\n A { /// The limit.\n limit: u64 } }", &["unit"]),
            ("pub enum E { /// More bytes than fit.\n A { /// The limit.\n limit: u64 } }", &[]),
            ("pub struct AConfig { /// Bytes that may wait.\n pub queue: u64 }", &["default"]),
            ("pub struct AConfig { /// Bytes that may wait. Default: 5.\n pub queue: u64 }", &[]),
            ("impl A { /// Reads it.\n pub async fn read(&self) {} }", &["cancellation"]),
            ("impl A { /// Reads it. Dropping the future loses it.\n pub async fn read(&self) {} }", &[]),
            ("impl A { /// Where to listen.\n pub fn listen(self, at: Address) -> Self {} }", &["default"]),
            ("impl A { /// Where to listen. Default: anywhere.\n pub fn at(self, at: B) -> Self {} }", &[]),
            ("/// Length.\npub fn length(&self) -> usize {}", &["unit"]),
        ];
        for (code, expected) in cases {
            assert_eq!(rules(code), expected, "{code}");
        }
    }

    #[test]
    fn crate_docs_need_a_runnable_example() {
        let front = |fence: &str| {
            let text = format!("//! A.\n//!\n//! {fence}\n//! a();\n//! ```\n");
            check(&Source { name: "crates/transport/src/lib.rs".into(), text }).len()
        };
        assert_eq!([front("```"), front("```no_run"), front("```ignore")], [0, 1, 1]);
    }

    #[test]
    fn private_and_hidden_items_are_exempt_from_the_doc_rules() {
        let cases = [
            "/// Most.\nconst MAX: usize = 3;",
            "/// Most.\npub(crate) const MAX: usize = 3;",
            "#[cfg(test)]\nmod tests { /// Most.\n pub const MAX: usize = 3; }",
            "#[doc(hidden)]\n/// Most.\npub const MAX: usize = 3;",
            "impl Future for A { async fn read(&self) {} }",
        ];
        for code in cases {
            assert!(rules(code).is_empty(), "{code}");
        }
    }
}
