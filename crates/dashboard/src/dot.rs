//! Rendering of a mesh topology in Graphviz's DOT language.

use peerchannel::{PathKind, Printable};

use crate::topology::{Link, Member, ReportState, Topology};

impl Topology {
    /// Renders the topology as an undirected Graphviz graph. Nodes are identified by their ids, and names
    /// appear only as literal text in labels. Hole-punched links are dashed; relayed links and members
    /// without a report are dotted.
    #[must_use]
    pub fn to_dot(&self) -> String {
        let mut lines = vec![
            "graph mesh {".to_owned(),
            format!("  graph [label={}, overlap=false];", label(&[self.mesh.as_str()])),
            "  node [shape=box];".to_owned(),
        ];
        lines.extend(self.members.iter().map(node));
        lines.extend(self.links.iter().map(edge));
        lines.join("\n") + "\n}"
    }
}

fn node(member: &Member) -> String {
    let name = member.label();
    let attributes = match member.data {
        ReportState::Ok => format!("label={}", label(&[&name])),
        _ => format!("label={}, style=dotted", label(&[&name, "no data"])),
    };
    format!("  \"{}\" [{attributes}];", member.node)
}

fn edge(link: &Link) -> String {
    let style = match link.path {
        PathKind::Direct => "solid",
        PathKind::Punched => "dashed",
        PathKind::Relayed => "dotted",
    };
    format!("  \"{}\" -- \"{}\" [label=\"{:.1} ms\", style={style}];", link.a, link.b, link.rtt_ms)
}

/// Builds a quoted label, escaping the backslash sequences (such as `\N`) and HTML entities that Graphviz
/// would expand.
fn label(lines: &[&str]) -> String {
    let escape = |line: &&str| {
        Printable(line).to_string().replace('\\', "\\\\").replace('"', "\\\"").replace('&', "&amp;")
    };
    format!("\"{}\"", lines.iter().map(escape).collect::<Vec<_>>().join("\\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::tests::{node, topology};

    #[test]
    fn label_escapes_quotes_and_backslashes() {
        assert_eq!(label(&[r#"a"]; b [\N &lt; \"#]), r#""a\"]; b [\\N &amp;lt; \\""#);
        assert_eq!(label(&["\u{202e}", "x"]), r#""\\u{202e}\nx""#);
    }

    #[test]
    fn dot_output_has_members_and_links() {
        let mut topology = topology(2, &[1], &[(0, 1)]);
        topology.links[0].path = PathKind::Relayed;
        let dot = topology.to_dot().replace(&node(0).to_string(), "A").replace(&node(1).to_string(), "B");
        let expected = r#"graph mesh {
  graph [label="m", overlap=false];
  node [shape=box];
  "A" [label="n0"];
  "B" [label="n1\nno data", style=dotted];
  "A" -- "B" [label="1.5 ms", style=dotted];
}"#;
        assert_eq!(dot, expected);
    }
}
