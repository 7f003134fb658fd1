/** @file Holds the page's state, and connects the server and the views to it. */

import { Archives } from "./archives.js";
import { Banners } from "./banners.js";
import { ChannelsTable } from "./channels.js";
import { RateChart } from "./chart.js";
import { DemoControls } from "./demo.js";
import { Details } from "./details.js";
import { byId, isSelected, readSelection } from "./dom.js";
import { EventLog } from "./events.js";
import { Graph } from "./graph.js";
import { GroupsTable } from "./groups.js";
import { MqttTable } from "./mqtt.js";
import { renderConnection, renderTotals } from "./header.js";
import { HistoryDialog } from "./history.js";
import { MembersTable } from "./members.js";
import { findMembers, meshOf } from "./mesh.js";
import { PublishBox } from "./publish.js";
import { RateHistory } from "./rate-history.js";
import { RosterTable } from "./roster.js";
import { scheduler } from "./scheduler.js";
import { subscribe } from "./server.js";
import { SlowMembers } from "./slow-members.js";
import { Tail } from "./tail.js";
import { watchTheme } from "./theme.js";

/** @type {ConnectionState} */
let connection = "connecting";
/** @type {{ update: Update, mesh: Mesh } | null} */
let latest = null;
/** @type {string | null} */
let selected = null;
const rates = new RateHistory();

const search = byId("search", HTMLInputElement);
const banners = new Banners();
const graph = new Graph(select);
const members = new MembersTable(select, render);
const details = new Details(select);
const slowMembers = new SlowMembers(select);
const historyDialog = new HistoryDialog();
const archives = new Archives((pattern) => historyDialog.open(pattern));
const mqtt = new MqttTable();
const roster = new RosterTable();
const groups = new GroupsTable((channel) => historyDialog.open(channel));
const events = new EventLog();
const chart = new RateChart(rates);
const tail = new Tail(render);
const publishBox = new PublishBox();
const demo = new DemoControls();
const channels = new ChannelsTable((name) => {
  tail.channel = tail.channel === name ? "" : name;
  render();
});

function render() {
  readSelection();
  renderConnection(connection);
  banners.render(connection, latest);
  if (!latest) return;
  const { update, mesh } = latest;
  if (selected !== null && !mesh.members.has(selected)) selected = null;
  const focus = { selected, matches: findMembers(mesh, search.value) };
  renderTotals(update, mesh);
  graph.render(mesh, focus);
  members.render(mesh, focus);
  details.render(mesh, focus);
  archives.render(mesh);
  groups.render(update.groups);
  mqtt.render(update.mqtt);
  roster.render(update.roster);
  slowMembers.render(mesh);
  demo.render(update.demo, mesh, focus);
  channels.render(update, rates.charted, tail.channel);
  chart.render();
  publishBox.suggest(tail.channel);
  events.render();
  tail.render(update.channels);
}

/** @param {string | null} node */
function select(node) {
  if (node === selected) return;
  const panel = byId("details");
  // Selected text is never replaced, and would go on describing the previous member.
  if (isSelected(panel)) getSelection()?.collapseToEnd();
  const hadFocus = panel.contains(document.activeElement);
  selected = node;
  render();
  if (node !== null) {
    graph.reveal(node);
    members.reveal(node);
  } else if (hadFocus) {
    members.focus();
  }
}

byId("history-open").addEventListener("click", () => historyDialog.open(tail.channel || "#"));
search.addEventListener("input", render);
addEventListener("keydown", ({ key, target }) => {
  if (key === "Escape" && !(target instanceof HTMLInputElement)) select(null);
});
watchTheme(() => {
  graph.restyle();
  chart.render();
});

const renderSoon = scheduler(render);
subscribe(
  (update) => {
    latest = { update, mesh: meshOf(update.topology) };
    rates.record(update);
    events.record(update.events);
    tail.record(update.messages);
    renderSoon();
  },
  (state) => {
    connection = state;
    renderSoon();
  },
);
