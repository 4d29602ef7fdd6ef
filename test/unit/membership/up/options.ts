import type { Progress } from "../../../../src/host/ui.ts";
import { parsePasswords } from "../../../../src/links/discovery/passwords.ts";
import type { UpOptions } from "../../../../src/membership/up/types.ts";

/** What tests of `up` ask of it, unless they ask for something else. */
export const OPTIONS: UpOptions = {
  authKey: "tskey-auth-kX-Y",
  loginServer: undefined,
  tag: "tag:tailmox",
  version: "0.1.0",
  clusterName: "tailmox",
  create: true,
  join: undefined,
  without: [],
  waitMs: 0,
  passwords: parsePasswords(""),
  yes: true,
  dryRun: true,
  renumber: false,
  joinTimeoutMs: 1_000,
  loginTimeoutMs: 1_000,
  web: undefined,
  staging: false,
  acceptRisks: [],
  peerWaitMs: 0,
};

const silent = { update: () => {}, ok: () => {}, absent: () => {}, warn: () => {}, pause: () => {} };

/** Says nothing to anybody. */
export const silentProgress: Progress = {
  phase: () => silent,
  step: () => silent,
  note: () => {},
  visit: () => {},
  plan: () => {},
};
