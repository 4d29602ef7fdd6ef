import { counted } from "../../format.ts";
import type { ClusterView } from "../view.ts";
import { percent, roundTrip } from "./format.ts";
import type { Level } from "./headline.ts";
import { type Line, type LinkState, linesOf } from "./link-states.ts";
import { layOut, MAP_WIDTH, placeArcs, ROW, SITE_WIDTH, shorten } from "./map-layout.ts";
import { Fold, levelOf, Panel, Sign } from "./parts.tsx";

/** Shows the sites with their nodes, and the links between the nodes, as a map and as a table. */
export function Lines({ view }: { view: ClusterView }) {
  const lines = linesOf(view);
  return (
    <Panel id="lines" title="Sites and links">
      <SiteMap view={view} lines={lines} />
      {lines.length > 0 && <LineTable lines={lines} />}
    </Panel>
  );
}

const LEVELS: Readonly<Record<LinkState, Level>> = {
  down: "broken",
  bad: "broken",
  lossy: "danger",
  relay: "advice",
  unknown: "unknown",
  away: "unknown",
  good: "good",
};

type Member = ClusterView["members"][number];

/** A node whose site is not known gets a box of its own. */
function sitesOf({ sites = [], members }: ClusterView) {
  const placed = new Set(sites.flatMap(({ nodes }) => nodes));
  return [
    ...sites.map(({ name, nodes, hasQdevice }) => ({
      title: /^site/.test(name) ? name : `Site ${name}`,
      hasQdevice,
      members: members.filter((one) => nodes.includes(one.name)),
    })),
    ...members
      .filter(({ name }) => !placed.has(name))
      .map((one) => ({ title: "Site not known", hasQdevice: false, members: [one] })),
  ];
}

function SiteMap({ view, lines }: { view: ClusterView; lines: readonly Line[] }) {
  const sites = sitesOf(view);
  const layout = layOut(sites.map(({ members, hasQdevice }) => ({ nodes: members.length, hasQdevice })));
  const heights = new Map(
    sites.flatMap(({ members }, site) =>
      members.map(({ name }, index) => [name, layout.sites[site]?.nodeYs[index] ?? 0] as const),
    ),
  );
  const edges = lines.map((line) => {
    const [from = 0, to = 0] = line.ends.map((name) => heights.get(name));
    return { line, from, to, text: labelOf(line, view.members.length) };
  });
  const arcs = placeArcs(edges.map(({ from, to, text }) => ({ from, to, label: text })));
  const drawn = edges.map((edge, index) => ({ ...edge, ...arcs[index], key: edge.line.ends.join(" ") }));
  return (
    <svg class="map" viewBox={`0 0 ${MAP_WIDTH} ${layout.height}`} role="img" aria-labelledby="map-title">
      <title id="map-title">
        Map of the sites, their nodes and the links. The tables show the same data.
      </title>
      {/* The worst are drawn last, over the others. */}
      {drawn.toReversed().map(({ key, line, path }) => (
        <path key={key} class={`line ${line.state}`} d={path} />
      ))}
      {sites.map(({ title, members, hasQdevice }, index) => {
        const { top = 0, height = 0 } = layout.sites[index] ?? {};
        const isDown = members.every(({ online, offOnPurpose }) => online === false && !offOnPurpose);
        return (
          <g key={members[0]?.name} class={`site ${isDown ? "off" : ""}`}>
            <rect x="1" y={top} width={SITE_WIDTH - 1} height={height} rx="6" />
            <text class="quiet" x="12" y={top + 16}>
              {shorten(title, 26)}
            </text>
            {members.map((member) => (
              <MapNode key={member.name} member={member} y={heights.get(member.name) ?? 0} view={view} />
            ))}
            {hasQdevice && (
              <text x="12" y={top + height - 17}>
                QDevice
              </text>
            )}
          </g>
        );
      })}
      {drawn.map(
        ({ key, line, text, label: box }) =>
          box && (
            <g key={key}>
              <rect
                class="under"
                x={box.x - box.width / 2}
                y={box.y - box.height / 2}
                width={box.width}
                height={box.height}
              />
              <text class={`label ${line.state}`} x={box.x} y={box.y}>
                {text}
              </text>
            </g>
          ),
      )}
    </svg>
  );
}

function MapNode({ member, y, view }: { member: Member; y: number; view: ClusterView }) {
  const guests = view.guests?.filter(({ node }) => node === member.name) ?? [];
  const { length: running } = guests.filter((one) => one.running);
  const isKnown = guests.length > 0 && guests.every((one) => one.running !== null);
  const state = member.online === false ? (member.offOnPurpose ? "away" : "offline") : "";
  return (
    <g class="member">
      <Sign level={levelOf(member)} onMap={{ x: 12, y: y - 7.5 }} />
      <text class="name" x="33" y={y}>
        {shorten(member.name, 16)}
      </text>
      <text class="quiet end" x={SITE_WIDTH - 10} y={y}>
        {state}
      </text>
      <circle cx={SITE_WIDTH} cy={y} r="3" />
      <text class="quiet" x="33" y={y + ROW}>
        {view.guests ? counted(guests.length, "guest") : "guests unknown"}
        {isKnown && `, ${running} running`}
      </text>
    </g>
  );
}

/** In a large cluster only links with packet loss get a label, because 21 labels would make the map unreadable. */
function labelOf({ state, rttSeconds, lossRatio }: Line, members: number): string {
  if (state === "down") return "down";
  if (state === "away" || state === "unknown") return "";
  if (state === "bad" || state === "lossy") return `${percent(lossRatio)} loss`;
  return members > 4 ? "" : roundTrip(rttSeconds);
}

function LineTable({ lines }: { lines: readonly Line[] }) {
  const rows = lines.map(({ ends, state, rttSeconds, lossRatio, words }) => (
    <tr key={ends.join(" ")}>
      <th scope="row">
        <Sign level={LEVELS[state]} /> {ends[0]} – {ends[1]}
      </th>
      <td class="figure">{roundTrip(rttSeconds)}</td>
      <td class="figure">{percent(lossRatio)}</td>
      <td>{words}</td>
    </tr>
  ));
  return (
    <div>
      <Fold rows={rows} what="link">
        {(shown) => (
          <table>
            <thead>
              <tr>
                <th scope="col">Link</th>
                <th scope="col" class="figure">
                  Latency
                </th>
                <th scope="col" class="figure">
                  Loss
                </th>
                <th scope="col">Path</th>
              </tr>
            </thead>
            <tbody>{shown}</tbody>
          </table>
        )}
      </Fold>
    </div>
  );
}
