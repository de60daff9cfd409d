//! Authenticates, limits and dispatches requests.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use axum::body::{Body, Bytes};
use axum::extract::{FromRequestParts, Query, RawPathParams, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, get, on};
use axum::{Json, Router};
use forebay_site_config::Admin;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde_json::Value;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

use super::input::Input;
use super::invocation::{Invocation, Start};
use super::limits::{BODY_BYTES, COMMANDS, Caller, QUERY_TIME, READ_TIME, RateLimit, Waiters};
use super::principals::{Principal, Principals};
use super::problem::Problem;
use super::route::{Action, Method, PREFIX, Route, Scope};
use super::sign_in::{Methods, SignIn};
use super::tokens::{Role, Token, Tokens};
use super::{ROUTES, Target, openapi, views};
use crate::events::{self, Category, Severity};
use crate::monitor::Observed;

struct Api {
    target: Target,
    observed: watch::Receiver<Observed>,
    tokens: Tokens,
    sign_in: SignIn,
    principals: Principals,
    state: PathBuf,
    rate: RateLimit,
    queries: Arc<Semaphore>,
    changes: Arc<Semaphore>,
    waiters: Waiters,
}

/// Returns the routes of the API and the dashboard.
pub fn router(settings: &Admin, target: Target, observed: watch::Receiver<Observed>) -> Router {
    let api = Arc::new(Api {
        sign_in: SignIn::new(target.directory.clone()),
        principals: Principals::new(target.clone(), settings.state.clone()),
        target,
        observed,
        tokens: Tokens::at(&settings.tokens),
        state: settings.state.clone(),
        rate: RateLimit::new(settings.requests_per_minute),
        queries: Arc::new(Semaphore::new(COMMANDS)),
        changes: Arc::new(Semaphore::new(COMMANDS)),
        waiters: Waiters::default(),
    });
    let document = Json(Arc::new(openapi::document()));
    let mut router = crate::dashboard::router()
        .route(&format!("{PREFIX}/openapi.json"), get(move || std::future::ready(document.clone())))
        .route(&format!("{PREFIX}/login"), get(methods).post(sign_in).delete(sign_out).with_state(api.clone()));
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
    let unknown = |status, what| std::future::ready(Problem::new(status, format!("{what}: see {PREFIX}/openapi.json")));
    router
        .fallback(move || unknown(StatusCode::NOT_FOUND, "no such route"))
        .method_not_allowed_fallback(move || unknown(StatusCode::METHOD_NOT_ALLOWED, "the route has no such method"))
        .layer(middleware::from_fn_with_state(api, admit))
}

fn secret_of(headers: &HeaderMap) -> Option<&str> {
    let given = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
    given.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, secret)| secret.trim())
}

async fn methods(State(api): State<Arc<Api>>) -> Json<Methods> {
    Json(Methods { ldap: api.sign_in.directory.is_some() })
}

async fn sign_in(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Problem> {
    let address = request.extensions().get::<IpAddr>().copied().ok_or_else(|| Problem::internal("no address"))?;
    let body = read_body(request.into_body()).await?;
    Ok(Json(api.sign_in.sign_in(&body, address, &api.principals).await?).into_response())
}

async fn sign_out(State(api): State<Arc<Api>>, headers: HeaderMap) -> Response {
    Json(api.sign_in.sign_out(secret_of(&headers).unwrap_or_default())).into_response()
}

/// Attaches the caller's token to the request, and applies the rate limit.
async fn admit(State(api): State<Arc<Api>>, mut request: Request, next: Next) -> Response {
    let find = |secret| api.sign_in.find(secret).map_or_else(|| api.tokens.find(secret), |token| Ok(Some(token)));
    let found = secret_of(request.headers()).map_or(Ok(None), find);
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

async fn read_body(body: Body) -> Result<Bytes, Problem> {
    match timeout(READ_TIME, Limited::new(body, BODY_BYTES).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            let text = format!("the body is larger than the limit of {} KiB", BODY_BYTES >> 10);
            Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, text))
        }
        Ok(Err(error)) => Err(Problem::invalid(format!("cannot read the body: {error}"))),
        Err(_) => Err(Problem::new(StatusCode::REQUEST_TIMEOUT, format!("the body took over {READ_TIME:?}"))),
    }
}

/// Fails unless the token may use the route. Returns whom the request acts as.
async fn authorize(api: &Api, route: &Route, token: &Token) -> Result<Principal, Problem> {
    let forbidden = |cause: String| Err(Problem::new(StatusCode::FORBIDDEN, format!("token '{}' {cause}", token.name)));
    if let Some((user, _)) = &token.user {
        return match route.is_for_users() {
            true => api.principals.of(None).await,
            false => forbidden(format!("acts as the user {user:?}, and this route is for administrators")),
        };
    }
    if token.role < route.role() {
        let needed = if route.role() == Role::OrgAdmin { "admin or org-admin" } else { route.role().name() };
        return forbidden(format!("is {}: use a token with the role {needed}", token.role.name()));
    }
    let principal = api.principals.of(token.organization.as_ref()).await?;
    let Some(organization) = &token.organization else { return Ok(principal) };
    let policy = api.target.cluster.known_access_policy();
    let staged = api.target.stager.as_ref().and_then(|(_, fs)| policy.filesystem_named(fs));
    let other = match route.scope() {
        Scope::Organization => return Ok(principal),
        Scope::Stager if staged.is_some_and(|fs| fs.ownership.organization == organization.id) => return Ok(principal),
        Scope::Stager => "the stager's filesystem is not its own",
        Scope::Cluster => "this route is about the whole cluster",
    };
    forbidden(format!(
        "is confined to organization '{}', and {other}: ask the cluster's administrator",
        organization.name
    ))
}

async fn handle(api: Arc<Api>, route: &'static Route, request: Request) -> Result<Response, Problem> {
    let (mut parts, body) = request.into_parts();
    let Some(token) = parts.extensions.remove::<Token>() else {
        let text = "the token is missing, wrong, expired or revoked: send 'Authorization: Bearer TOKEN'";
        return Err(Problem::new(StatusCode::UNAUTHORIZED, text));
    };
    let principal = authorize(&api, route, &token).await?;
    let body = read_body(body).await?;
    let Query(query) = Query::try_from_uri(&parts.uri).map_err(|error| Problem::invalid(error.body_text()))?;
    let input = Input::read(route, query, &body)?;
    let (words, start) = match route.action {
        Action::View(view) => {
            let caller = (&principal.cluster, token.organization.map(|organization| organization.id));
            return views::show(view, &input, caller, api.observed.clone()).await;
        }
        Action::Operation { words, start, .. } => (words, start),
    };
    if api.target.stager.is_none() && (route.scope() == Scope::Stager || token.user.is_some()) {
        return Err(Problem::unavailable("this installation has no stager, which jobs and datasets need"));
    }
    let parameters = RawPathParams::from_request_parts(&mut parts, &()).await;
    let parameters = parameters.map_err(|error| Problem::invalid(error.body_text()))?;
    let operands = parameters.iter().map(|(_, value)| value.to_owned()).collect();
    let waits = words == "job wait" || input.0.iter().any(|(field, _)| field.name == "wait");
    let mut invocation = Invocation::new(words, operands, input, &api.state)?;
    invocation.user.clone_from(&token.user);
    let (actor, is_query) = (token.actor(), route.method == Method::Get);
    let permits = match &token.user {
        Some((user, _)) => api.waiters.admit(user),
        None if waits => api.waiters.admit(&actor),
        None => if is_query { &api.queries } else { &api.changes }.clone().try_acquire_owned().ok().map(|it| vec![it]),
    };
    let permits = permits.ok_or_else(busy)?;
    let result = if !is_query {
        // In its own task, a change continues if the client disconnects.
        tokio::spawn(change(principal, actor, (invocation, start), permits))
            .await
            .map_err(|error| Problem::internal(error.to_string()))?
    } else if waits {
        invocation.run(start, principal.flags, actor, permits).await
    } else {
        let late = |_| Problem::new(StatusCode::GATEWAY_TIMEOUT, format!("the query took over {QUERY_TIME:?}"));
        timeout(QUERY_TIME, invocation.run(start, principal.flags, actor, permits)).await.map_err(late)?
    };
    Ok(Json(result?).into_response())
}

fn busy() -> Problem {
    Problem::new(StatusCode::TOO_MANY_REQUESTS, "too many operations are running: try again later")
}

/// Makes a change. Its event is recorded first, so that no change is ever without one.
async fn change(
    principal: Principal,
    actor: String,
    (invocation, start): (Invocation, Start),
    permits: Vec<OwnedSemaphorePermit>,
) -> Result<Value, Problem> {
    // The stager records users' changes, within a limit that keeps one from pushing other events out of the log.
    if invocation.user.is_some() {
        return invocation.run(start, principal.flags, actor, permits).await;
    }
    let cluster = &principal.cluster;
    let [requested, failed] = ["requested", "failed"].map(|word| format!("{word}: {}", invocation.description));
    events::record(cluster, &actor, Category::Access, Severity::Info, &requested).await.map_err(|error| {
        Problem::unavailable(format!("nothing was changed, because the event log is unavailable: {error}"))
    })?;
    let result = invocation.run(start, principal.flags, actor.clone(), permits).await;
    if result.is_err()
        && let Err(error) = events::record(cluster, &actor, Category::Access, Severity::Info, &failed).await
    {
        tracing::warn!("cannot record the event '{failed}': {error}");
    }
    result
}
