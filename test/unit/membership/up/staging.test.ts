import { expect, test } from "bun:test";
import { fetchCertificate } from "../../../../src/cluster/access/web-interface.ts";
import { upCommand } from "../../../../src/commands/up.ts";
import { closedGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { logInAll } from "../../../../src/membership/lan/onto-tailnet.ts";
import { fakeHost } from "../../fake-host.ts";
import { OPTIONS, silentProgress } from "./options.ts";

const WARNING = "publishes the hostname permanently";

test("the help of --staging and its certificate step say that the hostname is published", () => {
  expect(upCommand.flags.staging?.[1]).toContain(WARNING);
  expect(fetchCertificate("pve1.ts.net", { toFiles: false }).why).toContain(WARNING);
});

test("the plan to move a LAN cluster, which runs --staging on every node, says so unless --web is none", () => {
  const here = openHost(fakeHost({}, {}).transport, closedGate, noJournal);
  const ui = { progress: silentProgress, journal: noJournal, ask: undefined, gate: closedGate };
  const why = (web: "none" | undefined) => logInAll(here, [], { ...OPTIONS, web, flags: [] }, ui).why;
  expect(why(undefined)).toContain(WARNING);
  expect(why("none")).not.toContain(WARNING);
});
