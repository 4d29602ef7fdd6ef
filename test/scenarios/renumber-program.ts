import { openGate } from "../../src/host/gate.ts";
import { openHost } from "../../src/host/host.ts";
import { localTransport } from "../../src/host/local.ts";
import { noJournal } from "../../src/host/log.ts";
import {
  finishRenumbering,
  renumberGuests,
  unfinishedRenumbering,
  whyNotRenumbered,
} from "../../src/membership/import/renumber.ts";

/**
 * Runs on a host of the lab, as `tailmox up` does it: first what an earlier run left, then `FROM TO [KIND]`. With `why KIND ID`
 * it says why that guest cannot be renumbered.
 */
// The mock's programs are made with Bun, too, and would take it for themselves.
delete process.env.BUN_BE_BUN;
const [first = "", second = "", third] = process.argv.slice(2);
const node = (await Bun.file("/etc/hostname").text()).trim();
const host = openHost(localTransport(node), openGate(noJournal), noJournal);
if (first === "why") {
  const kind = second === "lxc" ? "lxc" : "qemu";
  console.log(
    (await whyNotRenumbered(host, node, { tool: kind === "lxc" ? "pct" : "qm", id: Number(third) })) ??
      "it can",
  );
} else {
  const left = await unfinishedRenumbering(host, node);
  const kind = third === "lxc" ? "lxc" : "qemu";
  const wanted = renumberGuests(node, [
    { tool: kind === "lxc" ? "pct" : "qm", from: Number(first), to: Number(second) },
  ]);
  for (const step of [...(left.length > 0 ? [finishRenumbering(node, left)] : []), wanted]) {
    const holds = await step.check?.(host);
    console.log(holds ? "holds already" : await step.do(host, () => undefined));
  }
}
