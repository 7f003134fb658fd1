//! The static files of the dashboard's web page, embedded unchanged from `web/`.

/// An embedded file.
pub(crate) struct Asset {
    /// The path relative to `web/`.
    file: &'static str,
    pub(crate) body: &'static [u8],
}

macro_rules! assets {
    ($($file:literal,)*) => {
        &[$(Asset { file: $file, body: include_bytes!(concat!("../web/", $file)) },)*]
    };
}

pub(crate) const ASSETS: &[Asset] = assets![
    "src/archives.css",
    "src/archives.js",
    "src/banners.js",
    "src/base.css",
    "src/channels.js",
    "src/chart.js",
    "src/demo.js",
    "src/details.js",
    "src/dom.js",
    "src/events.js",
    "src/format.js",
    "src/graph-labels.js",
    "src/graph-style.js",
    "src/graph-tip.js",
    "src/graph-viewport.js",
    "src/graph.css",
    "src/graph.js",
    "src/groups.css",
    "src/groups.js",
    "src/mqtt.js",
    "src/header.js",
    "src/history.js",
    "src/icon.svg",
    "src/idle-frames.js",
    "src/index.html",
    "src/keyed-list.js",
    "src/label-placer.js",
    "src/layout.js",
    "src/log.js",
    "src/main.js",
    "src/members.js",
    "src/mesh.js",
    "src/panels.css",
    "src/publish.js",
    "src/rate-history.js",
    "src/roster.js",
    "src/scheduler.js",
    "src/server.js",
    "src/slow-members.js",
    "src/tail.js",
    "src/theme.js",
    "vendor/cytoscape.LICENSE",
    "vendor/cytoscape.min.js",
    "vendor/uPlot.LICENSE",
    "vendor/uPlot.iife.min.js",
    "vendor/uPlot.min.css",
];

impl Asset {
    /// Returns the asset's URL path, relative to the access token that begins every dashboard URL path.
    pub(crate) fn url_path(&self) -> &'static str {
        match self.file.trim_start_matches("src/") {
            "index.html" => "",
            path => path,
        }
    }

    pub(crate) fn media_type(&self) -> &'static str {
        match self.file.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/plain; charset=utf-8",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_web_asset_is_embedded() {
        for folder in ["src", "vendor"] {
            for entry in std::fs::read_dir(format!("{}/web/{folder}", env!("CARGO_MANIFEST_DIR"))).unwrap() {
                let file = format!("{folder}/{}", entry.unwrap().file_name().display());
                assert!(ASSETS.iter().any(|asset| asset.file == file), "add {file} to ASSETS");
            }
        }
    }
}
