import type { ClusterView } from "../view.ts";
import { percent, roundTrip } from "./format.ts";
import { type Line, type LinkState, linesOf } from "./link-states.ts";
import { layOut, MAP_WIDTH, placeLabels } from "./map-layout.ts";
import { Fold, type Level, levelOf, Section, Sign } from "./parts.tsx";

/** Shows the links between the nodes and their quality, as a map and as a table. */
export function Lines({ view }: { view: ClusterView }) {
  const lines = linesOf(view);
  return (
    <Section id="lines" title="Links between nodes">
      {lines.length === 0 ? (
        <p>The cluster has only one node, so there are no links.</p>
      ) : (
        <div class="beside">
          <LineMap members={view.members} lines={lines} />
          <LineTable lines={lines} />
        </div>
      )}
    </Section>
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

function LineMap({ members, lines }: { members: ClusterView["members"]; lines: readonly Line[] }) {
  const { height, nodes } = layOut(members.map(({ name }) => name));
  const nodeOf = new Map(members.map(({ name }, index) => [name, nodes[index]]));
  const edges = lines.flatMap((line) => {
    const [from, to] = line.ends.map((name) => nodeOf.get(name));
    return from && to ? [{ line, from, to, label: labelOf(line, members.length) }] : [];
  });
  const labels = placeLabels(edges, nodes);
  return (
    <svg class="map" viewBox={`0 0 ${MAP_WIDTH} ${height}`} role="img" aria-labelledby="map-title">
      <title id="map-title">Map of the links between nodes. The table shows the same data.</title>
      {/* The worst are drawn last, over the others. */}
      {edges.toReversed().map(({ line, from, to }) => (
        <line
          key={line.ends.join(" ")}
          class={`line ${line.state}`}
          x1={from.x}
          y1={from.y}
          x2={to.x}
          y2={to.y}
        />
      ))}
      {edges.map(({ line, label }, index) => {
        const box = labels[index];
        return (
          box && (
            <g key={line.ends.join(" ")}>
              <rect
                class="under"
                x={box.x - box.width / 2}
                y={box.y - box.height / 2}
                width={box.width}
                height={box.height}
              />
              <text class={`label ${line.state}`} x={box.x} y={box.y}>
                {label}
              </text>
            </g>
          )
        );
      })}
      {members.map((member, index) => {
        const node = nodes[index];
        return (
          node && (
            <g key={member.name} class={`member ${member.online === false ? "off" : ""}`}>
              <rect
                x={node.x - node.width / 2}
                y={node.y - node.height / 2}
                width={node.width}
                height={node.height}
                rx="6"
              />
              <Sign level={levelOf(member)} onMap={{ x: node.x - node.width / 2 + 8, y: node.y - 7.5 }} />
              <text x={node.x - node.width / 2 + 28} y={node.y}>
                {node.label}
              </text>
            </g>
          )
        );
      })}
    </svg>
  );
}

/** In a large cluster only links with packet loss get a label, because 21 labels would make the map unreadable. */
function labelOf({ state, rttSeconds, lossRatio }: Line, members: number): string {
  if (state === "down") return "down";
  if (state === "away" || state === "unknown") return "";
  if (state === "bad" || state === "lossy") return `${percent(lossRatio)} loss`;
  return members > 5 ? "" : roundTrip(rttSeconds);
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
