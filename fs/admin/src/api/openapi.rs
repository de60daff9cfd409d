//! Generates the OpenAPI document from the table of routes.

use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use super::problem::Problem;
use super::route::{Action, Field, Kind, PREFIX, Route};
use super::sign_in::{Login, Methods, SignedIn, SignedOut};
use super::{ROUTES, views};

/// Returns the OpenAPI 3.1 document.
pub fn document() -> Value {
    let mut settings = SchemaSettings::draft2020_12().for_serialize();
    settings.definitions_path = "/components/schemas".into();
    let mut generator = settings.into_generator();
    let problem = generator.subschema_for::<Problem>().to_value();
    let mut paths = json!({});
    for route in ROUTES {
        let reply = match route.action {
            Action::View(view) => views::schema(view, &mut generator).to_value(),
            Action::Operation { schema, .. } => schema(&mut generator).to_value(),
        };
        paths[format!("{PREFIX}{}", route.path)][route.method.name().to_lowercase()] =
            operation(route, &reply, &problem);
    }
    let signing = |id: &str, summary: &str, reply: schemars::Schema| json!({ "operationId": id, "summary": summary, "responses": responses(&reply.to_value(), &problem) });
    let mut login = json!({
        "get": signing("get_login", "Show the ways to sign in", generator.subschema_for::<Methods>()),
        "post": signing("post_login", "Sign in with an LDAP password", generator.subschema_for::<SignedIn>()),
        "delete": signing("delete_login", "End the token of a sign-in", generator.subschema_for::<SignedOut>()),
    });
    (login["get"]["security"], login["post"]["security"]) = (json!([]), json!([]));
    login["post"]["requestBody"] =
        json!({ "required": true, "content": content(&generator.subschema_for::<Login>().to_value()) });
    paths[format!("{PREFIX}/login")] = login;
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Forebay", "version": env!("CARGO_PKG_VERSION") },
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "schemas": generator.take_definitions(true),
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

fn content(schema: &Value) -> Value {
    json!({ "application/json": { "schema": schema } })
}

fn responses(reply: &Value, problem: &Value) -> Value {
    json!({
        "200": { "description": "The result", "content": content(reply) },
        "default": { "description": "The request was refused or failed", "content": content(problem) },
    })
}

fn operation(route: &Route, reply: &Value, problem: &Value) -> Value {
    let in_path = |name: &str| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } });
    let in_query = |f: &Field| json!({ "name": f.name, "in": "query", "required": f.is_required, "schema": schema(f) });
    let queried = route.fields().filter(|_| !route.method.has_body()).map(in_query);
    let parameters: Vec<Value> = route.parameters().map(in_path).chain(queried).collect();
    let id = route.method.name().to_lowercase() + &route.path.replace(['/', '-'], "_").replace(['{', '}'], "");
    let mut operation = json!({
        "operationId": id,
        "summary": route.summary,
        "description": format!("Needs at least the role {}{}.", route.role().name(), if route.is_for_users() { ", or a user's token" } else { "" }),
        "parameters": parameters,
        "responses": responses(reply, problem),
    });
    if route.method.has_body() && route.fields().next().is_some() {
        let properties: Map<_, _> = route.fields().map(|field| (field.name.to_owned(), schema(field))).collect();
        let required: Vec<_> = route.fields().filter(|field| field.is_required).map(|field| field.name).collect();
        let body =
            json!({ "type": "object", "properties": properties, "required": required, "additionalProperties": false });
        operation["requestBody"] = json!({ "required": !required.is_empty(), "content": content(&body) });
    }
    operation
}

fn schema(field: &Field) -> Value {
    let mut schema = match field.kind {
        Kind::Text => json!({ "type": ["string", "integer"] }),
        Kind::Switch | Kind::Choice => json!({ "type": "boolean" }),
        Kind::List => json!({ "type": "array", "items": { "type": "string" } }),
        Kind::File => json!({ "type": "string", "writeOnly": true }),
    };
    schema["description"] = field.about.as_str().into();
    schema
}
