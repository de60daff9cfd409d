// Signs in, polls the API, and shows whether the page is current.

import { ApiError, TIMEOUT_MS, get, login, logout } from "./api.js";
import { find, update } from "./dom.js";
import { clock } from "./format.js";
import { clearCharts, showCharts, showHealth, showSummary, showVerdict } from "./overview.js";
import { showAlerts, showEvents, showFailure, showHosts, showJobs, showStaging, showTiers } from "./panels.js";

/** @import { History, Organization, Status } from "./api.js" */

const POLL_MS = 2000;
/** The page is stale when the snapshot is this old. One of a cluster that does not reply takes less. */
const STALE_MS = 30_000;
const HISTORY_MS = 3_600_000;
/** The whole history is read this often, and only its new points in between. */
const RELOAD_MS = 600_000;
const TOKEN_KEY = "forebay-token";

const tokenField = /** @type {HTMLInputElement} */ (find("#token"));
const userField = /** @type {HTMLInputElement} */ (find("#user"));
const range = /** @type {HTMLSelectElement} */ (find("#range"));

/** Counts sign-ins and sign-outs, so that the replies to an earlier token are dropped. */
let generation = 0;
/** The last snapshot, and when it was taken by this machine's clock. @type {{ status: Status, at: number } | null} */
let latest = null;
/** @type {History} */
let samples = { rates: [], capacity: [] };
let reloadAt = 0;
/** @type {Organization[]} */
let organizations = [];
/** The panels whose requests are under way. @type {Set<string>} */
let loading = new Set();

/**
 * @param {"connecting" | "live" | "stale" | "disconnected" | "signed-out"} state
 * @param {string} label
 * @param {string} [notice]
 */
function setState(state, label, notice = "") {
  document.body.dataset.state = state;
  update(find("#connection"), label);
  update(find("#notice"), notice);
}

/** @param {unknown} error */
const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/** Removes all that the last token has read, from the page and from memory, and drops its replies that are under way. */
function forget() {
  generation++;
  [latest, samples, organizations, loading] = [null, { rates: [], capacity: [] }, [], new Set()];
  clearCharts();
  const filled = "#cluster, #summary, #capacity small, section:not(.graph) small, .body";
  for (const part of document.querySelectorAll(filled)) part.replaceChildren();
  showVerdict("idle", "Unknown", "Waiting for the first reply.");
  delete document.body.dataset.scope;
}

function drawCharts() {
  if (latest) showCharts(latest.status, samples, 1000 * Number(range.value));
}

/**
 * Returns the history with the points that are new since the last call.
 * @param {string} token
 * @returns {Promise<History>}
 */
async function readHistory(token) {
  const since = samples.rates.at(-1)?.time_ms;
  if (since === undefined || Date.now() >= reloadAt) {
    const all = await get("history", token);
    reloadAt = Date.now() + RELOAD_MS;
    return all;
  }
  const added = await get("history", token, `since_ms=${since}`);
  const lastCapacity = samples.capacity.at(-1)?.time_ms ?? 0;
  return {
    rates: [...samples.rates.filter((point) => point.time_ms > since - HISTORY_MS), ...added.rates],
    capacity: [...samples.capacity, ...added.capacity.filter((point) => point.time_ms > lastCapacity)],
  };
}

/**
 * Fills a panel for which the daemon asks the cluster, or shows why it cannot. Nothing waits for this, because the
 * rest of the page matters most while the cluster does not reply.
 * @template T
 * @param {string} panel
 * @param {() => Promise<T>} request
 * @param {() => boolean} wanted
 * @param {(value: T) => void} show
 */
async function load(panel, request, wanted, show) {
  const own = loading;
  if (latest?.status.error) return showFailure(panel, "The cluster does not report its state.");
  if (own.has(panel)) return;
  own.add(panel);
  try {
    const value = await request();
    if (wanted()) show(value);
  } catch (error) {
    // The daemon has just replied to another request, and the next one finds out if it has stopped.
    const isLate = error instanceof Error && error.cause instanceof Error && error.cause.name === "TimeoutError";
    if (wanted()) showFailure(panel, isLate ? `The cluster has not replied within ${TIMEOUT_MS / 1000} s.` : messageOf(error));
  } finally {
    own.delete(panel);
  }
}

/**
 * Reads everything once and shows it.
 * @param {string} token
 * @param {() => boolean} wanted Whether the token is still the current one.
 */
async function refresh(token, wanted) {
  // A daemon that has just started replies when it has its first snapshot.
  const status = await get("status", token, "", latest ? TIMEOUT_MS : STALE_MS);
  const at = Date.now() - status.age_ms;
  const [alerts, history] = await Promise.all([get("alerts", token), readHistory(token)]);
  if (!wanted()) return;
  latest = { status, at };
  samples = history;
  update(find("#cluster"), status.cluster);
  if (status.age_ms > STALE_MS) {
    setState("stale", "Stale", `The daemon has taken no new snapshot since ${clock(latest.at)}. Check its log.`);
    showVerdict("idle", "Unknown", "The data is out of date.");
  } else {
    setState("live", `Live, ${clock(at)}`);
    showHealth(status, alerts.alerts);
  }
  showSummary(status, samples.rates.at(-1));
  drawCharts();
  showAlerts(alerts.alerts);
  showHosts(status);
  showTiers(status, organizations);
  showStaging(status.stager);
  void load("jobs", () => get("jobs/io", token), wanted, showJobs);
  void load("events", () => get("events", token, "limit=30"), wanted, (reply) => showEvents(reply.events));
  const all = await get("organizations", token);
  if (wanted()) showTiers(status, (organizations = all));
}

/**
 * [refresh] for a token that is confined to an organization.
 * @param {string} token
 * @param {() => boolean} wanted
 */
async function refreshOrganization(token, wanted) {
  const [own] = await get("organizations", token);
  if (!wanted() || !own) return;
  update(find("#cluster"), own.name);
  setState("live", `Live, ${clock(Date.now())}`);
  showTiers({ ...own, error: null }, [own]);
  void load("events", () => get("events", token, "limit=100"), wanted, (reply) => showEvents(reply.events));
}

/** Offers the field for a name if the site has LDAP. */
async function offerLdap() {
  const { ldap } = await get("login", "").catch(() => ({ ldap: false }));
  find("#sign-in").classList.toggle("ldap", ldap);
}

/** @param {string} refusal Why the last token was refused; empty if none was. */
function signOut(refusal) {
  forget();
  sessionStorage.removeItem(TOKEN_KEY);
  setState("signed-out", "");
  update(find("#refusal"), refusal);
  document.title = "Forebay";
  tokenField.focus();
  void offerLdap();
}

/**
 * Polls with `token` until it is refused or replaced.
 * @param {string} token
 */
async function watch(token) {
  if (!/^[!-~]+$/.test(token)) return signOut("This is not a token: it is empty, or has spaces or special characters.");
  forget();
  const own = generation;
  const wanted = () => own === generation;
  sessionStorage.setItem(TOKEN_KEY, token);
  setState("connecting", "Connecting");
  while (wanted()) {
    try {
      await (document.body.dataset.scope ? refreshOrganization : refresh)(token, wanted);
    } catch (error) {
      if (!wanted()) return;
      if (error instanceof ApiError && error.status === 401) return signOut(error.message);
      if (error instanceof ApiError && error.status === 403) {
        // A token that cannot read the status at its first request may be an organization's.
        if (latest || document.body.dataset.scope) return signOut(error.message);
        document.body.dataset.scope = "organization";
        continue;
      }
      const shown = latest ? ` Showing data from ${clock(latest.at)}.` : "";
      setState("disconnected", "Disconnected, retrying", `${messageOf(error).replace(/\.$/, "")}.${shown}`);
      showVerdict("idle", "Unknown", "The dashboard gets no data.");
    }
    await new Promise((resume) => setTimeout(resume, POLL_MS));
  }
}

/** Returns the token in the URL's fragment, and removes it from the address bar. */
function takeToken() {
  const token = new URLSearchParams(location.hash.slice(1)).get("token");
  if (token !== null) window.history.replaceState(null, "", location.pathname + location.search);
  return token;
}

find("#sign-in").addEventListener("submit", (event) => {
  event.preventDefault();
  const [user, secret] = [userField.value.trim(), tokenField.value];
  tokenField.value = "";
  if (user === "") void watch(secret.trim());
  else void login(user, secret).then(({ token }) => watch(token), (error) => signOut(messageOf(error)));
});
find("#sign-out").addEventListener("click", () => {
  const token = sessionStorage.getItem(TOKEN_KEY) ?? "";
  signOut("");
  // Only a sign-in with a password has a session to end.
  void logout(token).catch(() => {});
});
range.addEventListener("change", drawCharts);
window.addEventListener("hashchange", () => {
  const token = takeToken();
  if (token !== null) void watch(token);
});

const firstToken = takeToken() ?? sessionStorage.getItem(TOKEN_KEY);
if (firstToken === null) signOut("");
else void watch(firstToken);
