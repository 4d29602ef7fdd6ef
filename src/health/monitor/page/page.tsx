import { render } from "preact";
import { useEffect } from "preact/hooks";
import { useView } from "./data.ts";
import { History } from "./history.tsx";
import { Lines } from "./map.tsx";
import { Protection } from "./protection.tsx";
import { Copies, Events, Findings, Ring } from "./sections.tsx";
import { Connection, headlineOf, Verdict } from "./verdict.tsx";

/** The dashboard shows the verdict first and the evidence below it. It cannot change the cluster. */
function Page() {
  const { seen, problem, now } = useView();
  const view = seen?.view;
  const title = view && `${headlineOf(view).headline} (${view.cluster})`;
  useEffect(() => {
    if (title !== undefined) document.title = title;
  }, [title]);
  return (
    <>
      <Connection seen={seen} problem={problem} now={now} />
      {view && <Verdict view={view} />}
      <main>
        {!view && !problem && <p>Loading the cluster status.</p>}
        {view && (
          <>
            <Lines view={view} />
            <div class="beside">
              <Ring view={view} />
              <Findings findings={view.findings} />
            </div>
            {view.protection && view.protection.guests.length > 0 && (
              <Protection verdicts={view.protection} now={view.time} />
            )}
            <Copies
              copies={view.copies}
              firstCopies={view.firstCopies}
              rehearsals={view.rehearsals}
              notSaved={view.notSaved}
              now={view.time}
            />
            <History />
            <Events events={view.events} now={view.time} />
          </>
        )}
      </main>
    </>
  );
}

const root = document.getElementById("page");
if (root) {
  root.replaceChildren();
  render(<Page />, root);
}
