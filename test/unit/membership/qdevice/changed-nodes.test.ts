import { expect, test } from "bun:test";
import { removeQdeviceHere } from "../../../../src/membership/qdevice/qdevice.ts";
import { MASTER_CONF } from "../../../sim/database.ts";
import { simulate } from "../../../sim/simulator.ts";
import { confirmsAfter, expectRefusal } from "../simulated.ts";

const NEW_NODE =
  "  node {\n    name: pve3\n    nodeid: 3\n    quorum_votes: 1\n    ring0_addr: 100.64.0.3\n  }\n";

test("the QDevice stays if a node has been added while the plan waited for consent", () =>
  simulate({ nodes: 2, qdevice: true }, async (sim) => {
    const pve1 = sim.node("pve1");
    const withNewNode = pve1.read(MASTER_CONF)?.replace("nodelist {\n", `nodelist {\n${NEW_NODE}`);
    const ask = confirmsAfter(() => pve1.write(MASTER_CONF, withNewNode));
    const remove = () =>
      sim.run("pve1", (cluster, ui) => removeQdeviceHere(cluster, { yes: false, dryRun: false }, ui), {
        ask,
      });
    await expectRefusal(sim, remove, /nodes have changed since the plan was made/);
    expect(pve1.read(MASTER_CONF)).toBe(withNewNode);
  }));
