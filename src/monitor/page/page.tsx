import { render } from "preact";
import { useEffect, useState } from "preact/hooks";
import { worstFirst } from "../../health/figures/states.ts";
import type { ClusterView } from "../view.ts";
import { Loading, Outdated, whyOutdated } from "./connection.tsx";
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
import { Runs } from "./run.tsx";
import { Advice, Events, Findings, Ring } from "./sections.tsx";
import { Space } from "./space.tsx";
import { Summary } from "./summary.tsx";

/** The dashboard answers the owner's questions in the order of `tailmox status`. */
function Page() {
  const { seen, problem, now } = useView();
  const view = seen?.view;
  const outdated = seen && whyOutdated(seen, problem, now);
  const title = view && `${outdated ?? headlineOf(view).headline} (${view.cluster})`;
  useEffect(() => {
    if (title !== undefined) document.title = title;
  }, [title]);
  const hasView = view !== undefined;
  // The browser has looked for the link's target before the first view arrived.
  useEffect(() => {
    if (hasView) document.getElementById(location.hash.slice(1))?.scrollIntoView();
  }, [hasView]);
  return (
    <>
      <TopBar view={view} />
      {seen && outdated && <Outdated why={outdated} seen={seen} now={now} />}
      <main class={outdated && "outdated"}>
        {view ? (
          <Runs view={view}>
            <Answers view={view} isOutdated={outdated !== undefined} />
          </Runs>
        ) : (
          <Loading problem={problem} />
        )}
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

function Answers({ view, isOutdated }: { view: ClusterView; isOutdated: boolean }) {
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
      <Summary view={view} isOutdated={isOutdated} />
      <Findings findings={urgentFindings(view)} />
      <Guests view={view} guests={matching ?? null} search={search} onSearch={setSearch} />
      <Points guests={matching ?? []} deleted={figures?.deletedGuests ?? []} now={now} />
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
