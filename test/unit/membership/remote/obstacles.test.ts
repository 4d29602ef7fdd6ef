import { expect, test } from "bun:test";
import { envelope, errorEnvelope } from "../../../../src/cli/report-error.ts";
import { combined, detailsOf, problemsOf, UserError } from "../../../../src/errors.ts";
import type { Phase } from "../../../../src/host/ui.ts";
import { type Controller, planOf, type RemoteHost } from "../../../../src/membership/remote/hosts.ts";

const ceph = new UserError("E_CEPH", "it has Ceph", { likely: "a", fix: "b" });
const risk = new UserError("E_RISK", "its router is a guest", { likely: "c", fix: "d" });

/** Plans on a host whose `tailmox up --dry-run --json` prints this, and returns the problems that stop it. */
async function problemsFor(stdout: string, dryRun = false): Promise<unknown[]> {
  const controller = { options: { dryRun, upMs: 1_000 }, shownWarnings: new Set() } as Controller;
  const host = { name: "pve3", host: { run: async () => ({ stdout }) } } as unknown as RemoteHost;
  const error = await planOf(controller, host, {} as Phase, []).catch((error: unknown) => error);
  return error instanceof UserError ? problemsOf(error).map(detailsOf) : [];
}

test("all problems of a host reach the controller", async () => {
  expect(await problemsFor(errorEnvelope(combined(ceph, risk)))).toEqual([ceph, risk].map(detailsOf));
});

test("a risk stops a host before its plan is confirmed, but not a dry run", async () => {
  const planned = envelope({ ok: true, result: { outcome: "dry run", risks: [detailsOf(risk)] } });
  expect(await problemsFor(planned)).toEqual([detailsOf(risk)]);
  expect(await problemsFor(planned, true)).toEqual([]);
});
