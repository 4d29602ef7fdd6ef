import { render } from "preact";
import { useEffect } from "preact/hooks";
import { useView } from "./data.ts";
import { Guests } from "./guests.tsx";
import { History } from "./history.tsx";
import { Lines } from "./map.tsx";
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
            <Findings findings={view.findings} />
            <Lines view={view} />
            <Guests view={view} />
            <div class="beside">
              <Events events={view.events} now={view.time} />
              <Ring view={view} />
            </div>
            <Copies
              copies={view.copies}
              firstCopies={view.firstCopies}
              rehearsals={view.rehearsals}
              notSaved={view.notSaved}
              now={view.time}
            />
            <History />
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
