//! Serves the web dashboard's files, which are embedded in the program.
//!
//! The files hold no cluster data and need no token. The page reads its data from the REST API.

use axum::Router;
use axum::http::header;
use axum::routing::get;

/// Allows only the dashboard's own files and API, and makes the browser refuse to parse strings as HTML.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'";

const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

/// Each file's path, media type and content.
const FILES: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("../web/index.html")),
    ("/assets/style.css", "text/css; charset=utf-8", include_str!("../web/style.css")),
    ("/assets/icon.svg", "image/svg+xml", include_str!("../web/icon.svg")),
    ("/assets/api.js", JAVASCRIPT, include_str!("../web/api.js")),
    ("/assets/chart.js", JAVASCRIPT, include_str!("../web/chart.js")),
    ("/assets/dom.js", JAVASCRIPT, include_str!("../web/dom.js")),
    ("/assets/format.js", JAVASCRIPT, include_str!("../web/format.js")),
    ("/assets/main.js", JAVASCRIPT, include_str!("../web/main.js")),
    ("/assets/overview.js", JAVASCRIPT, include_str!("../web/overview.js")),
    ("/assets/panels.js", JAVASCRIPT, include_str!("../web/panels.js")),
];

/// Returns the routes of the page, at `/`, and of its files, below `/assets/`.
pub fn router() -> Router {
    FILES.iter().fold(Router::new(), |router, &(path, media_type, content)| {
        let headers = [
            (header::CONTENT_TYPE, media_type),
            (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::REFERRER_POLICY, "no-referrer"),
            // After an upgrade, a reload must not mix old and new modules.
            (header::CACHE_CONTROL, "no-cache"),
        ];
        router.route(path, get(move || std::future::ready((headers, content))))
    })
}
