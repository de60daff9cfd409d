//! Authenticates, limits and dispatches requests.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::{FromRequestParts, Query, RawPathParams, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, get, on};
use axum::{Json, Router};
use forebay_site_config::Admin;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde_json::Value;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::command::Invocation;
use super::input::Input;
use super::limits::{BODY_BYTES, COMMANDS, Caller, QUERY_TIME, READ_TIME, RateLimit};
use super::problem::Problem;
use super::route::{Action, Method, PREFIX, Route};
use super::tokens::{Token, Tokens};
use super::{ROUTES, Target, openapi, views};
use crate::events::{self, Category, Severity};
use crate::monitor::Observed;

struct Api {
    target: Target,
    observed: watch::Receiver<Observed>,
    tokens: Tokens,
    state: PathBuf,
    rate: RateLimit,
    queries: Semaphore,
    changes: Semaphore,
}

/// Returns the routes of the API and the dashboard.
pub fn router(settings: &Admin, target: Target, observed: watch::Receiver<Observed>) -> Router {
    let api = Arc::new(Api {
        target,
        observed,
        tokens: Tokens::at(&settings.tokens),
        state: settings.state.clone(),
        rate: RateLimit::new(settings.requests_per_minute),
        queries: Semaphore::new(COMMANDS),
        changes: Semaphore::new(COMMANDS),
    });
    let document = Json(Arc::new(openapi::document()));
    let mut router = crate::dashboard::router()
        .route(&format!("{PREFIX}/openapi.json"), get(move || std::future::ready(document.clone())));
    for route in ROUTES {
        let filter = match route.method {
            Method::Get => MethodFilter::GET,
            Method::Post => MethodFilter::POST,
            Method::Put => MethodFilter::PUT,
            Method::Patch => MethodFilter::PATCH,
            Method::Delete => MethodFilter::DELETE,
        };
        let api = api.clone();
        let handler = move |request: Request| handle(api.clone(), route, request);
        router = router.route(&format!("{PREFIX}{}", route.path), on(filter, handler));
    }
    let unknown =
        |status| std::future::ready(Problem::new(status, format!("no such route: see {PREFIX}/openapi.json")));
    router
        .fallback(move || unknown(StatusCode::NOT_FOUND))
        .method_not_allowed_fallback(move || unknown(StatusCode::METHOD_NOT_ALLOWED))
        .layer(middleware::from_fn_with_state(api, admit))
}

/// Attaches the caller's token to the request, and applies the rate limit.
async fn admit(State(api): State<Arc<Api>>, mut request: Request, next: Next) -> Response {
    let given = request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
    let secret = given.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, secret)| secret.trim());
    let found = secret.map_or(Ok(None), |secret| api.tokens.find(secret));
    let caller = match &found {
        Ok(Some(token)) => Caller::Token(token.name.clone()),
        _ => request.extensions().get::<IpAddr>().map_or(Caller::Others, |address| Caller::Address(*address)),
    };
    if let Err(wait) = api.rate.admit(caller, Instant::now()) {
        let (limit, seconds) = (api.rate.per_minute, wait.as_secs() + 1);
        let text = format!("more than {limit} requests in a minute: try again in {seconds} s");
        let problem = Problem::new(StatusCode::TOO_MANY_REQUESTS, text);
        return ([(header::RETRY_AFTER, seconds.to_string())], problem).into_response();
    }
    match found {
        Ok(Some(token)) => {
            request.extensions_mut().insert(token);
        }
        Ok(None) => {}
        Err(error) => {
            tracing::warn!("{error:#}");
            return Problem::unavailable("the tokens file cannot be read: see the daemon's log").into_response();
        }
    }
    let mut response = next.run(request).await;
    response.headers_mut().entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

async fn handle(api: Arc<Api>, route: &'static Route, request: Request) -> Result<Response, Problem> {
    let (mut parts, body) = request.into_parts();
    let Some(token) = parts.extensions.remove::<Token>() else {
        let text = "the token is missing, wrong or revoked: send 'Authorization: Bearer TOKEN'";
        return Err(Problem::new(StatusCode::UNAUTHORIZED, text));
    };
    if token.role < route.role() {
        let text = format!("token '{}' is read-only: use a token with the role admin", token.name);
        return Err(Problem::new(StatusCode::FORBIDDEN, text));
    }
    let body = match timeout(READ_TIME, Limited::new(body, BODY_BYTES).collect()).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            let text = format!("the body is larger than the limit of {} KiB", BODY_BYTES >> 10);
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, text));
        }
        Ok(Err(error)) => return Err(Problem::invalid(format!("cannot read the body: {error}"))),
        Err(_) => return Err(Problem::new(StatusCode::REQUEST_TIMEOUT, format!("the body took over {READ_TIME:?}"))),
    };
    let Query(query) = Query::try_from_uri(&parts.uri).map_err(|error| Problem::invalid(error.body_text()))?;
    let input = Input::read(route, query, &body)?;
    let words = match route.action {
        Action::View(view) => return views::show(view, &input, &api.target.cluster, api.observed.clone()).await,
        Action::Command(words, _) => words,
    };
    if api.target.stager.is_none() && (words.starts_with("job ") || words.starts_with("dataset ")) {
        return Err(Problem::unavailable("this installation has no stager, which jobs and datasets need"));
    }
    let parameters = RawPathParams::from_request_parts(&mut parts, &()).await;
    let parameters = parameters.map_err(|error| Problem::invalid(error.body_text()))?;
    let operands = parameters.iter().map(|(_, value)| value.to_owned()).collect();
    let invocation = Invocation::new(words, operands, input, &api.state)?;
    let actor = format!("token:{}", token.name);
    let result = if route.method == Method::Get {
        let _permit = api.queries.try_acquire().map_err(|_| busy())?;
        let late = |_| Problem::new(StatusCode::GATEWAY_TIMEOUT, format!("the query took over {QUERY_TIME:?}"));
        timeout(QUERY_TIME, invocation.run(&api.target.program, &actor)).await.map_err(late)?
    } else {
        // In its own task, a change continues if the client disconnects.
        tokio::spawn(change(api, actor, invocation)).await.map_err(|error| Problem::internal(error.to_string()))?
    };
    Ok(Json(result?).into_response())
}

fn busy() -> Problem {
    Problem::new(StatusCode::TOO_MANY_REQUESTS, format!("{COMMANDS} operations are running: try again later"))
}

/// Makes a change. Its event is recorded first, so that no change is ever without one.
async fn change(api: Arc<Api>, actor: String, invocation: Invocation) -> Result<Value, Problem> {
    let _permit = api.changes.try_acquire().map_err(|_| busy())?;
    let cluster = &api.target.cluster;
    let [requested, failed] = ["requested", "failed"].map(|word| format!("{word}: {}", invocation.description));
    events::record(cluster, &actor, Category::Access, Severity::Info, &requested).await.map_err(|error| {
        Problem::unavailable(format!("nothing was changed, because the event log is unavailable: {error}"))
    })?;
    let result = invocation.run(&api.target.program, &actor).await;
    if result.is_err()
        && let Err(error) = events::record(cluster, &actor, Category::Access, Severity::Info, &failed).await
    {
        tracing::warn!("cannot record that '{}' failed: {error}", invocation.description);
    }
    result
}
