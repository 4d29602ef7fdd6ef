/** Keeps the copies of the hookscripts and snippets of this node's guests current, however a guest has come here. */

import { planSnippets, replicaTargets, transfersOf } from "../../cluster/replicas/snippets.ts";
import { findMove } from "../../cluster/sites/moved.ts";
import { gather } from "../../host/gather.ts";
import type { Reader } from "../../host/host.ts";
import type { Part } from "../../parts/part.ts";
import { onlineNode } from "../../quorum/splits/online.ts";

/** A file that cannot be copied is not a problem of this part, because `doctor` reports what a replica lacks. */
export const snippetsPart: Part = {
  id: "snippets",
  title: "the copies of hookscripts and snippets",
  async plan({ cluster, node }) {
    const config = await cluster.config();
    const byTarget = Map.groupBy(await replicaTargets(config, node), ({ target }) => target);
    const plans = [...byTarget].map(async ([name, targets]) => {
      const pathsOf = (some: typeof targets) => transfersOf(config, some).map(({ path }) => path);
      const paths = pathsOf(targets);
      const target = paths.length > 0 && (await onlineNode(cluster, name));
      if (!target) return [];
      const [own, there] = await Promise.all([
        fingerprints(cluster.here, paths),
        fingerprints(target, paths),
      ]);
      const differs = (path: string) => own(path) === "" || own(path) !== there(path);
      const outdated = targets.filter((one) => pathsOf([one]).some(differs));
      if (outdated.length > 0 && (await findMove(cluster.here, target))) return [];
      const { steps } = await planSnippets(cluster, config, outdated);
      return steps.map((step) => ({ ...step, optional: step.title }));
    });
    return { steps: (await Promise.all(plans)).flat() };
  },
};

/** Reads the checksums and modes of any number of files in one round trip. A file that cannot be read has "". */
async function fingerprints(node: Reader, paths: readonly string[]): Promise<(path: string) => string> {
  const probes = {
    sums: { argv: ["sha256sum", "--", ...paths], seconds: 10 },
    modes: { argv: ["stat", "--dereference", "--format=%f  %n", "--", ...paths], seconds: 10 },
  } as const;
  const answers = (await gather(node, probes, 20_000))?.answers;
  const [sums, modes] = Object.keys(probes).map((name) => answers?.get(name)?.stdout.split("\n"));
  return (path) => {
    const [sum, mode] = [sums, modes].map((lines) => lines?.find((line) => line.endsWith(`  ${path}`)));
    return sum && mode ? sum + mode : "";
  };
}
