import { throwAll, UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import { quote } from "../../host/ssh.ts";
import { ownLoginServer } from "./login.ts";
import type { Prefs, TailnetFacts, TailnetNode, TailnetStatus } from "./tailnet.ts";

/**
 * Throws if Tailscale's state on this host is unsuitable for a cluster. Source:
 * docs/dev/facts/tailscale.md#settings-that-hurt.
 */
export function assertFit(facts: TailnetFacts, wanted: { tag: string; loginServer: string | undefined }) {
  const tailnet = assertConnected(facts, wanted.loginServer);
  throwAll(deviceProblems(tailnet.status.self, tailnet.prefs.loginServer, wanted.tag));
  return tailnet;
}

/** The part of `assertFit` that a tailnet administrator cannot fix by editing the device. */
export function assertConnected(
  facts: TailnetFacts,
  loginServer: string | undefined,
): { status: TailnetStatus; prefs: Prefs; address: string } {
  if (facts.kind !== "answers") {
    throw new UserError("E_TAILSCALE_DOWN", "tailscaled does not respond", {
      likely: facts.kind === "daemon down" ? facts.message : "it was removed while tailmox was running",
      fix: "check systemctl status tailscaled",
    });
  }
  const { status, prefs } = facts;
  const { address } = status.self;
  if (status.state !== "Running" || address === undefined) {
    throw unfit(
      `Tailscale is in the state ${status.state}${address === undefined ? ", without an IPv4 address" : ""}`,
      status.health[0] ?? NO_REASON,
      CHECK_STATUS,
    );
  }
  if (loginServer !== undefined && !sameServer(prefs.loginServer, loginServer)) {
    const likely = "it was already in that tailnet; switching would disconnect everyone who reaches it there";
    const fix = "omit --login-server, or log out first: tailscale logout";
    throw unfit(`this host is logged in at ${prefs.loginServer}, not at ${loginServer}`, likely, fix);
  }
  if (!status.tun) {
    throw unfit(
      "Tailscale is running without a network interface",
      "it uses userspace networking, which corosync cannot use",
      ENABLE_TUN,
    );
  }
  const locked = lockedOutWarning(status);
  if (locked !== undefined) throw unfit("this host is locked out of the tailnet", locked, SIGN_HOST);
  return { status, prefs, address };
}

/** Tailscale's warning that tailnet lock keeps this host out, although its state is "Running". */
export function lockedOutWarning({ health }: TailnetStatus): string | undefined {
  return health.find((text) => text.includes("locked out"));
}

const NO_REASON = "Tailscale gives no reason";
const CHECK_STATUS = "check tailscale status";
export const ENABLE_TUN =
  "remove --tun=userspace-networking from /etc/default/tailscaled, then restart tailscaled";
export const SIGN_HOST = "sign this host on a signing node: tailscale lock sign";

function unfit(what: string, likely: string, fix: string): UserError {
  return new UserError("E_TAILNET_UNFIT", what, { likely, fix });
}

function deviceProblems(self: TailnetNode, server: string, tag: string): UserError[] {
  const { tags, keyExpiry } = self;
  const notTagged = new UserError(
    "E_NOT_TAGGED",
    `this host is in the tailnet, but without ${tag} (it has ${tags.join(", ") || "no tags"})`,
    {
      likely: "the auth key does not have the tag, or the host was logged in without it",
      fix: `${tagAdvice(self, server, tag)}; then run ${advised("up")} again${tags.length === 0 ? `.\n${LOSES_ACCESS}` : ""}`,
    },
  );
  const why = "key expiry is enabled, and tagging the device does not disable it";
  return [
    ...(tags.includes(tag) ? [] : [notTagged]),
    ...(keyExpiry === undefined
      ? []
      : [
          unfit(`this host's node key expires on ${keyExpiry.slice(0, 10)}`, why, expiryAdvice(self, server)),
        ]),
  ];
}

/** Headscale's command replaces all tags. */
export function tagAdvice(device: TailnetNode, server: string | undefined, tag: string): string {
  return ownLoginServer(server)
    ? `on the Headscale server, run: headscale nodes tag -i ${headscaleId(device)} -t ${quote([...device.tags, tag].join(","))}`
    : `give ${device.name} the tag ${tag} in the admin console (Machines > Edit ACL tags)`;
}

export function expiryAdvice(device: TailnetNode, server: string | undefined): string {
  const expire = `headscale nodes expire -i ${headscaleId(device)}`;
  return ownLoginServer(server)
    ? `disable key expiry on the Headscale server: ${expire} --disable (on 0.28: ${expire} --expiry 0001-01-01T00:00:00Z)`
    : `disable key expiry for ${device.name} in the admin console (Machines)`;
}

function headscaleId({ id }: TailnetNode): string {
  return /^\d+$/.test(id) ? id : "ID";
}

/** Source: docs/dev/facts/tailscale.md#tags-and-keys. */
const LOSES_ACCESS =
  "A tag takes the host away from your user, so rules for your own devices stop applying to it, including the default " +
  "rule for Tailscale SSH. If the tailnet is your only way in, first follow " +
  '"Hosts that already run Tailscale" in tailmox help tailnet';

function sameServer(a: string, b: string): boolean {
  return a.replace(/\/+$/, "") === b.replace(/\/+$/, "");
}
