//! The probe of a release's header: a C file that compiles only with a header that keeps all its declarations.
//!
//! This module only finds the names. The C compiler compares the types, values and layouts.

use std::collections::BTreeSet;

/// The text of a header, without its comments.
pub(super) struct Header(String);

impl Header {
    /// Fails if the header has a declaration of a kind that the probe does not check.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut code = String::new();
        let mut rest = text;
        while let Some((before, comment)) = rest.split_once("/*") {
            code += before;
            rest = comment.split_once("*/").ok_or("the header has an unterminated comment")?.1;
        }
        let header = Self(code + rest);

        let mut checked: BTreeSet<&str> = header.enums().collect();
        checked.extend(header.structs().map(|(name, _)| name));
        checked.extend(header.functions().map(|(name, _)| name));
        if let Some(name) = words(&header.0).find(|word| word.starts_with("pc_") && !checked.contains(word)) {
            return Err(format!("the probe of the C header cannot check `{name}`"));
        }
        Ok(header)
    }

    /// Returns the probe. It also refers to each function, so it links only with a library that exports them all.
    pub(super) fn probe(&self) -> String {
        let mut lines = vec!["#include <peerchannel.h>".to_owned()];
        // With other names, the old declarations can stand beside the new ones.
        lines
            .push(self.0.replace("pc_", "old_pc_").replace("PC_", "OLD_PC_").replace("PEERCHANNEL_", "OLD_"));

        for name in words(&self.0).filter(|word| word.starts_with("PC_")) {
            lines.push(assertion(&format!("{name} == OLD_{name}"), name));
        }
        for name in self.enums() {
            lines.push(assertion(&format!("sizeof(enum {name}) == sizeof(enum old_{name})"), name));
        }
        for (name, fields) in self.structs() {
            // Callers allocate the structs, so a further field is a break too.
            lines.push(assertion(&format!("sizeof({name}) == sizeof(struct {name})"), name));
            lines.push(assertion(&format!("sizeof({name}) == sizeof(old_{name})"), name));
            for field in fields.split(';').filter_map(|field| words(field).last()) {
                let offset = format!("offsetof({name}, {field}) == offsetof(old_{name}, {field})");
                let types =
                    format!("__typeof__((({name} *)0)->{field}), __typeof__(((old_{name} *)0)->{field})");
                let condition = format!("{offset} && __builtin_types_compatible_p({types})");
                lines.push(assertion(&condition, &format!("{name}.{field}")));
            }
        }
        for (name, prototype) in self.functions() {
            // The reference fails if the function is gone, and the second declaration if its type differs.
            lines.push(format!("void (*uses_{name})(void) = (void (*)(void)){name};"));
            lines.push(format!("{prototype};"));
        }
        lines.join("\n") + "\n"
    }

    fn enums(&self) -> impl Iterator<Item = &str> {
        self.0.split("\nenum ").skip(1).filter_map(|rest| words(rest).next())
    }

    /// Returns the name of each struct, and the declarations of its fields.
    fn structs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.split("\ntypedef struct ").skip(1).filter_map(|rest| rest.split_once('}')?.0.split_once(" {"))
    }

    /// Returns the name and the prototype of each function. A prototype must follow an empty line or a comment.
    fn functions(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.split(';').filter_map(|statement| {
            let prototype = statement.rsplit("\n\n").next()?.trim();
            let name = words(prototype.split_once('(')?.0).last()?;
            name.starts_with("pc_").then_some((name, prototype))
        })
    }
}

fn assertion(condition: &str, item: &str) -> String {
    format!("_Static_assert({condition}, \"{item} has changed\");")
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::fs;

    use super::super::{HEADER, cc};
    use super::*;

    const OLD: &str = "#include <stddef.h>\n\nenum pc_status { PC_OK = 0, PC_FAILED = -1 };\n\n\
                       #define PC_FOREVER (-1)\n\ntypedef struct pc_pair {\n long a; /* pc_x() */\n long b;\n} pc_pair;\n\n\
                       /* Waits. */\nlong pc_wait(int timeout,\n pc_pair *pair);\n";

    /// Returns whether the probe of `OLD` accepts that header with `from` replaced by `to`.
    fn accepts(from: &str, to: &str) -> bool {
        assert!(OLD.contains(from), "{from}");
        let folder = tempfile::tempdir().unwrap();
        let probe = folder.path().join("probe.c");
        fs::write(&probe, Header::parse(OLD).unwrap().probe()).unwrap();
        fs::write(folder.path().join(HEADER), OLD.replace(from, to)).unwrap();
        cc(folder.path()).arg("-fsyntax-only").arg(probe).output().unwrap().status.success()
    }

    #[test]
    fn additions_and_renamed_parameters_are_accepted() {
        assert!(accepts("PC_OK = 0,", "PC_OK = 0, PC_BUSY = -2,"));
        assert!(accepts("/* Waits. */", "void pc_new(void);"));
        assert!(accepts("timeout", "timeout_ms"));
    }

    #[test]
    fn removed_and_changed_declarations_are_rejected() {
        for (from, to) in [
            ("PC_FAILED = -1", "PC_FAILED = -2"),
            ("#define PC_FOREVER (-1)", ""),
            ("pc_status", "pc_result"),
            ("long b;", "long b; long c;"),
            ("long b;", "unsigned long b;"),
            ("long a; /* pc_x() */\n long b;", "long b; long a;"),
            ("pc_wait", "pc_await"),
            ("int timeout", "long timeout"),
        ] {
            assert!(!accepts(from, to), "{from} became {to}");
        }
    }

    #[test]
    fn unknown_kind_of_declaration_is_an_error() {
        assert!(Header::parse("typedef long pc_handle;").err().unwrap().contains("pc_handle"));
    }
}
