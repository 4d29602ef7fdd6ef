import { render } from "preact";
import { useEffect, useState } from "preact/hooks";
import { worstFirst } from "../../health/figures/states.ts";
import type { ClusterView } from "../view.ts";
import { Connection } from "./connection.tsx";
import { useView } from "./data.ts";
import { clock } from "./format.ts";
import { Guests } from "./guests.tsx";
import { headlineOf, leadingSituation, urgentFindings } from "./headline.ts";
import { History } from "./history.tsx";
// biome-ignore lint/correctness/noUnresolvedImports: the bundler exports its URL (assets.d.ts).
import icon from "./icon.svg";
import { Lines } from "./map.tsx";
import { OutagePlans } from "./outage.tsx";
import { Section } from "./parts.tsx";
import { Points } from "./points.tsx";
import { Advice, Events, Findings, Ring } from "./sections.tsx";
import { Space } from "./space.tsx";
import { Summary } from "./summary.tsx";

/** The dashboard answers the owner's questions in the order of `tailmox status`. It cannot change the cluster. */
function Page() {
  const { seen, problem, now } = useView();
  const view = seen?.view;
  const title = view && `${headlineOf(view).headline} (${view.cluster})`;
  useEffect(() => {
    if (title !== undefined) document.title = title;
  }, [title]);
  return (
    <>
      <TopBar view={view} />
      <Connection seen={seen} problem={problem} now={now} />
      <main>
        {!view && !problem && <p>Loading the cluster status.</p>}
        {view && <Answers view={view} />}
      </main>
    </>
  );
}

const LINKS = {
  protection: "Guests",
  points: "Restore points",
  space: "Space",
  outage: "Outage",
  cluster: "Cluster",
};

function TopBar({ view }: { view: ClusterView | undefined }) {
  return (
    <div class="top">
      <p class="name">
        <img src={icon} alt="" /> {view?.cluster ?? "tailmox"}
      </p>
      {view && (
        <>
          <nav class="sections" aria-label="Sections">
            {Object.entries(LINKS).map(([id, name]) => (
              <a key={id} href={`#${id}`}>
                {name}
              </a>
            ))}
          </nav>
          <small>
            As seen by {view.asked} at {clock(view.verdict.asOf ?? view.time)}
          </small>
        </>
      )}
    </div>
  );
}

function Answers({ view }: { view: ClusterView }) {
  const { figures, time: now } = view;
  const [search, setSearch] = useState("");
  const wanted = search.trim().toLowerCase();
  const matching =
    figures?.guests &&
    worstFirst(figures.guests).filter((one) =>
      `${one.guest} ${one.name ?? ""} ${one.node} ${one.label}`.toLowerCase().includes(wanted),
    );
  return (
    <>
      <Summary view={view} />
      <Findings findings={urgentFindings(view)} />
      <Guests view={view} guests={matching ?? null} search={search} onSearch={setSearch} />
      <Points guests={matching ?? []} now={now} />
      {figures && <Space figures={figures} now={now} />}
      {!leadingSituation(view) && <OutagePlans view={view} />}
      <Section id="cluster" title="Nodes, links and events" lead={view.verdict.spare}>
        <div class="cards">
          <Lines view={view} />
          <div class="stack">
            <Ring view={view} />
            <Events events={view.events} now={now} />
          </div>
        </div>
        <Advice findings={view.findings} />
        <History />
      </Section>
    </>
  );
}

const root = document.getElementById("page");
if (root) {
  root.replaceChildren();
  render(<Page />, root);
}
