//! The `tidy` rule that keeps the facade's shared state behind methods.
//!
//! A struct that is held in an `Arc` or a `Weak` is shared. Its fields may be open only within its own folder.

use syn::{Item, Visibility};

use super::{Finding, Source};

const FACADE: &str = "crates/peerchannel/src/";

pub(crate) fn check(files: &[Source]) -> Vec<Finding> {
    let files: Vec<_> = files.iter().filter(|file| file.name.starts_with(FACADE)).collect();
    let is_shared = |name: &str| {
        let holders = [format!("Arc<{name}>"), format!("Weak<{name}>")];
        files.iter().any(|file| holders.iter().any(|holder| file.text.contains(holder)))
    };
    let mut findings = Vec::new();
    for file in &files {
        // The `syntax` rule reports files that do not parse.
        let Ok(parsed) = syn::parse_file(&file.text) else { continue };
        for item in &parsed.items {
            let Item::Struct(item) = item else { continue };
            let is_open = item
                .fields
                .iter()
                .any(|field| matches!(&field.vis, Visibility::Restricted(to) if !to.path.is_ident("super")));
            if is_open && is_shared(&item.ident.to_string()) {
                findings.push(Finding {
                    file: file.name.clone(),
                    line: item.ident.span().start().line,
                    rule: "open fields",
                    advice: format!(
                        "`{}` is shared: give other folders methods instead of its fields",
                        item.ident
                    ),
                });
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shared_structs_must_hide_their_fields() {
        for (text, count) in [
            ("struct A { pub(crate) a: u8 } struct B(Arc<A>);", 1),
            ("struct A { pub(super) a: u8 } struct B(Arc<A>);", 0),
            ("struct A { pub(crate) a: u8 } struct B(A);", 0),
        ] {
            assert_eq!(
                check(&[Source { name: format!("{FACADE}a.rs"), text: text.into() }]).len(),
                count,
                "{text}"
            );
        }
    }
}
