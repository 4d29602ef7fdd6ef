import { expect, test } from "bun:test";
import { simulate } from "../../sim/simulator.ts";
import { statusOn } from "./figures/stories.ts";

test.each([
  ["Connection to 100.64.0.2 closed by remote host.", false],
  ["ssh: connect to host 100.64.0.2 port 22: No route to host", false],
  ["Host key verification failed.", true],
  ["root@100.64.0.2: Permission denied (publickey).", true],
])(
  "status advises new keys for a node that still answers pings only if a key was refused: %s",
  (stderr, isAdvised) =>
    simulate({ nodes: 3 }, async (sim) => {
      sim.interceptors.push((line) =>
        line.startsWith("pve2: gather.pl") ? { exitCode: 255, stdout: "", stderr } : undefined,
      );
      const { cluster, text } = await statusOn(sim, "pve1");
      expect(cluster?.findings.map(({ id }) => id)).toContain("no-shell");
      expect(text.includes("pvecm updatecerts")).toBe(isAdvised);
    }),
);
