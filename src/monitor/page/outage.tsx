import { counted, listed } from "../../format.ts";
import { outageCommands } from "../../health/figures/commands.ts";
import type { OutagePlan } from "../../health/figures/schema.ts";
import type { ClusterView } from "../view.ts";
import { Command, Prose } from "./command.tsx";
import { pageOf } from "./connection.tsx";
import { Section } from "./parts.tsx";
import { RunButton } from "./run.tsx";

/** What to do if a site fails. During an outage, the top of the page has the command instead. */
export function OutagePlans({ view }: { view: ClusterView }) {
  const plans = view.figures?.outages ?? [];
  if (plans.length === 0) return null;
  return (
    <Section
      id="outage"
      title="What do I type in an outage?"
      lead="A failover shows its plan, and asks first."
    >
      <div class="cards">
        {plans.map((plan) => (
          <Plan key={plan.title} plan={plan} view={view} />
        ))}
      </div>
    </Section>
  );
}

function Plan({ plan, view }: { plan: OutagePlan; view: ClusterView }) {
  const { title, nodes, guests, starting, quorum, on } = plan;
  const { login, failover, failback } = outageCommands(plan);
  const names = listed(nodes);
  const url = pageOf({ name: on.node, address: on.address }, view, location);
  return (
    <div class="card plan">
      <div class="padded">
        <div class="split">
          <h3>If {title} fails</h3>
          <span class="quiet">
            {starting} of {counted(guests, "guest")} would start
          </span>
        </div>
        <ol class="steps">
          {quorum !== "kept" && (
            <li>
              <p>
                Make sure that {names} {nodes.length === 1 ? "is" : "are"} off.
              </p>
              <small>From another site, a broken internet connection looks the same.</small>
            </li>
          )}
          <li>
            <p>Log in to {on.node}.</p>
            <Command text={login} />
          </li>
          <li>
            <p>Start the guests.</p>
            <Command text={failover} />
          </li>
        </ol>
      </div>
      <div class="foot">
        <p>
          Afterwards, <code>{failback}</code> returns them.
        </p>
        <p>
          To try it without harm:{" "}
          <code>
            <Prose text={`${failover} --test`} />
          </code>{" "}
          <RunButton command={`${failover} --test`} label="Test" />
        </p>
        {nodes.includes(view.asked) && (
          <p>
            This page fails with {view.asked}, so bookmark <a href={url}>the one on {on.node}</a>.
          </p>
        )}
      </div>
    </div>
  );
}
