//! The HTTP server of the page: built-in files, which `cargo xtask js embed` writes, and those of `--page-dir`.

use std::path::{Component, Path};
use std::sync::Arc;

use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::{Method, Request, StatusCode};
use peerchannel::Bytes;
use peerchannel::options::{HttpConnection, WebSocketOptions};
use percent_encoding::percent_decode_str;

use super::folder::Folder;
use crate::http::{Response, serve_once};

macro_rules! built_in {
    ($($name:literal),*) => { &[$(($name, include_bytes!(concat!("../../../web/", $name, ".gz")))),*] };
}

/// The names and gzipped contents of the built-in files.
const BUILT_IN: &[(&str, &[u8])] = built_in![
    "NOTICES.txt",
    "index.html",
    "page.css",
    "page.js",
    "peerchannel.js",
    "peerchannel.wasm",
    "worker.js"
];

/// The files that `web` serves.
pub(super) struct Site {
    folder: Option<Folder>,
}

impl Site {
    pub(super) const fn new(folder: Option<Folder>) -> Self {
        Self { folder }
    }

    /// Makes a listener serve this site.
    pub(super) fn attach(self, listener: WebSocketOptions) -> WebSocketOptions {
        let site = Arc::new(self);
        listener.serve_http(move |connection| site.clone().serve(connection))
    }

    async fn serve(self: Arc<Self>, connection: Box<dyn HttpConnection>) {
        let site = &self;
        serve_once(connection, |request| async move { site.respond(&request).await }).await;
    }

    async fn respond(&self, request: &Request<Incoming>) -> Response {
        if ![Method::GET, Method::HEAD].contains(request.method()) {
            return refusal(StatusCode::METHOD_NOT_ALLOWED);
        }
        let Some(name) = file_name(request.uri().path()) else { return refusal(StatusCode::NOT_FOUND) };
        if let Some(folder) = &self.folder
            && let Some(contents) = folder.read(&name).await
        {
            return file(&name, contents);
        }
        // A reverse proxy may leave its prefix on the path.
        let last = match name.rsplit_once('/') {
            Some((_, last)) if self.folder.is_none() => last,
            _ => &name,
        };
        let Some((name, gzipped)) = BUILT_IN.iter().find(|(built_in, _)| *built_in == last) else {
            return refusal(StatusCode::NOT_FOUND);
        };
        compressed(name, gzipped, request.headers().get(header::IF_NONE_MATCH))
    }
}

/// Returns the relative file name for a request's path, unless it leaves the site or names a hidden file.
fn file_name(path: &str) -> Option<String> {
    let path = percent_decode_str(path).decode_utf8().ok()?;
    let name = format!("{}{}", path.strip_prefix('/')?, if path.ends_with('/') { "index.html" } else { "" });
    let is_visible =
        |part| matches!(part, Component::Normal(part) if !part.as_encoded_bytes().starts_with(b"."));
    Path::new(&name).components().all(is_visible).then_some(name)
}

/// Answers with a built-in file, which every browser can decompress.
fn compressed(name: &str, gzipped: &'static [u8], cached: Option<&HeaderValue>) -> Response {
    // A gzip file ends with the checksum and the length of its contents.
    let tag = format!("\"{:x}\"", gzipped.last_chunk().map_or(0, |trailer| u64::from_le_bytes(*trailer)));
    let mut response = file(name, Bytes::from_static(gzipped));
    if cached.is_some_and(|cached| cached == &tag) {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        *response.body_mut() = Full::default();
    }
    response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response.headers_mut().extend(HeaderValue::try_from(tag).map(|tag| (header::ETAG, tag)));
    response
}

fn file(name: &str, contents: Bytes) -> Response {
    let headers = [
        (header::CONTENT_TYPE, media_type(name)),
        (header::CACHE_CONTROL, "no-cache"),
        (header::CONTENT_SECURITY_POLICY, "frame-ancestors 'none'"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    let mut response = Response::new(Full::new(contents));
    response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

fn refusal(status: StatusCode) -> Response {
    let mut response = file("refusal.txt", format!("{status}\n").into());
    *response.status_mut() = status;
    response
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next().unwrap_or_default() {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "json" | "map" => "application/json",
        "txt" => "text/plain; charset=utf-8",
        "wasm" => "application/wasm",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "jpg" | "jpeg" => "image/jpeg",
        _ => "application/octet-stream",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_cannot_leave_the_site_or_name_a_hidden_file() {
        for (path, expected) in [
            ("/", Some("index.html")),
            ("/a/", Some("a/index.html")),
            ("/a%20b.js", Some("a b.js")),
            ("/../secret", None),
            ("/a/%2e%2e/%2e%2e/secret", None),
            ("//etc/passwd", None),
            ("/%2fetc/passwd", None),
            ("/.git/config", None),
            ("/%ff", None),
            ("*", None),
        ] {
            assert_eq!(file_name(path).as_deref(), expected, "{path}");
        }
    }

    #[test]
    fn built_in_file_is_not_sent_again_to_a_browser_that_has_it() {
        let (name, gzipped) = BUILT_IN[0];
        let first = compressed(name, gzipped, None);
        let second = compressed(name, gzipped, first.headers().get(header::ETAG));
        assert_eq!([first.status(), second.status()], [StatusCode::OK, StatusCode::NOT_MODIFIED]);
    }
}
