import { obstacleOf, throwAll } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import type { Host } from "../../host/host.ts";
import { applySteps, type Step } from "../../host/step.ts";
import { agreed } from "../../host/ui.ts";
import { assertFit } from "../../tailnet/cli/fit.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";
import { upThere } from "../remote/remote-up.ts";
import { offerService } from "../steps/offer-service.ts";
import { readLocalHost } from "../up/check-host.ts";
import type { UpOptions, UpUi } from "../up/types.ts";
import { planWeb, rememberDefault, showWeb, type Web } from "../up/web.ts";
import { type LanUi, type MoveOptions, type MovingNode, within } from "./nodes.ts";
import { onNode } from "./obstacles.ts";

/** The hidden `tailmox up --web-only`: sets up this node's web interface as `up` does, and nothing else. */
export async function setUpWeb(
  host: Host,
  options: UpOptions,
  ui: UpUi,
): Promise<{ readonly outcome: "changed" | "nothing to do" | "dry run"; readonly web: Web }> {
  const own = await readLocalHost(host, ui.progress);
  const context = { host, own, tailnet: assertFit(await readTailnet(host), options), options, ui };
  const plan = await planWeb(context);
  const steps = [...plan.steps, ...(plan.service ? [offerService(plan.service)] : [])];
  if (steps.length === 0) return { outcome: "nothing to do", web: plan.web };
  if (!(await agreed({ title: `Plan for ${own.node.name}`, steps, losses: [] }, options, ui)))
    return { outcome: "dry run", web: plan.web };
  await rememberDefault(context, plan);
  const failed = await applySteps(host, steps, ui.progress);
  // The approval of the Service is reported once, by the `up` that follows the move.
  const { web } = await showWeb(context, { ...plan, service: undefined }, failed);
  return { outcome: "changed", web };
}

/**
 * Sets up the web interface on every node. Each does that itself, because the tailnet policy need not let one node
 * test the port 443 of another. As in a join, a failure is an error only with an explicit --web or --service.
 */
export function webOnAll(nodes: readonly MovingNode[], options: MoveOptions, ui: LanUi): Step[] {
  const { web: wanted, service } = options;
  if (wanted === "none" && service === undefined) return [];
  const isRequired = wanted !== undefined || service !== undefined;
  const serve = "serve the web interface under its tailnet name, if the tailnet has HTTPS certificates";
  const parts = [...(wanted === "none" ? [] : [serve]), ...(service ? [`advertise ${service}`] : [])];
  const step: Step = {
    name: "web interface",
    title: `on each node: ${parts.join(", and ")}`,
    usually: "usually 5 s",
    do: async (here, onProgress) => {
      const onEach = nodes.map(async ({ name, host }) => {
        const there = (message: string) => onProgress(`${name}: ${message}`);
        const { status, address } = assertFit(await readTailnet(host), options);
        const plain = `https://${address}:8006`;
        if (status.certifiable.length === 0 && !isRequired) return { url: plain, errors: [] };
        const run = { flags: [...options.flags, "--web-only"], authKey: undefined, timeoutMs: 300_000 };
        let web: Pick<Web, "url" | "reason"> | undefined;
        const error = await obstacleOf(async () => {
          ({ web } = await (host === here
            ? setUpWeb(host, { ...options, yes: true }, { ...ui, progress: within(ui.progress, there) })
            : upThere(host, { ...run, onProgress: there, visit: ui.progress.visit })));
        });
        if (error && isRequired) return { url: plain, errors: onNode(name, error) };
        const reason = error?.message ?? web?.reason;
        if (reason !== undefined && wanted !== "none")
          ui.progress.note(
            `!! ${name} serves its web interface only at ${plain}: ${reason}. To try again, run ${advised("up")} on ${name}.`,
          );
        return { url: (reason === undefined && web?.url) || plain, errors: [] };
      });
      const results = await Promise.all(onEach);
      throwAll(results.flatMap(({ errors }) => errors));
      return results.map(({ url }) => url).join(", ");
    },
  };
  return [step];
}
