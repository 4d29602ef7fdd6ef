import { UserError } from "../../errors.ts";
import type { Prefs, TailnetFacts, TailnetStatus } from "./tailnet.ts";

/**
 * Throws if Tailscale's state on this host is unsuitable for a cluster. Source:
 * docs/facts/tailscale.md#settings-that-hurt.
 */
export function assertFit(
  facts: TailnetFacts,
  { tag, loginServer }: { tag: string; loginServer: string | undefined },
): { status: TailnetStatus; prefs: Prefs; address: string } {
  if (facts.kind !== "answers") {
    throw new UserError("E_TAILSCALE_DOWN", "tailscaled does not respond", {
      likely: facts.kind === "daemon down" ? facts.message : "it was removed while tailmox was running",
      fix: "check systemctl status tailscaled",
    });
  }
  const { status, prefs } = facts;
  const { address, tags, keyExpiry } = status.self;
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
  const locked = status.health.find((text) => text.includes("locked out"));
  if (locked !== undefined) throw unfit("this host is locked out of the tailnet", locked, SIGN_HOST);
  if (!tags.includes(tag)) throw notTagged(tag, tags);
  if (keyExpiry !== undefined) {
    throw unfit(
      `this host's node key expires on ${keyExpiry.slice(0, 10)}`,
      "key expiry is enabled",
      DISABLE_EXPIRY,
    );
  }
  return { status, prefs, address };
}

const NO_REASON = "Tailscale gives no reason";
const CHECK_STATUS = "check tailscale status";
const ENABLE_TUN = "remove --tun=userspace-networking from /etc/default/tailscaled, then restart tailscaled";
const SIGN_HOST = "sign this host on a signing node: tailscale lock sign";
const DISABLE_EXPIRY =
  "disable key expiry for this device in the admin console; tagged devices have no expiry by default";

function unfit(what: string, likely: string, fix: string): UserError {
  return new UserError("E_TAILNET_UNFIT", what, { likely, fix });
}

function notTagged(tag: string, tags: readonly string[]): UserError {
  const has = tags.length === 0 ? "no tags" : tags.join(", ");
  return new UserError("E_NOT_TAGGED", `this host is in the tailnet, but without ${tag} (it has ${has})`, {
    likely: "the auth key does not have the tag, or the host was logged in without it",
    fix:
      `tag it in the admin console (Machines > Edit ACL tags), or on the Headscale server: headscale nodes tag -i ID -t ${tag}; ` +
      `then run tailmox up again${tags.length === 0 ? `.\n${LOSES_ACCESS}` : ""}`,
  });
}

/** Source: docs/facts/tailscale.md#tags-and-keys. */
const LOSES_ACCESS =
  "A tag takes the host away from your user, so rules for your own devices stop applying to it, including the default " +
  "rule for Tailscale SSH. If the tailnet is your only way in, first follow " +
  '"Hosts that already run Tailscale" in tailmox help tailnet';

function sameServer(a: string, b: string): boolean {
  return a.replace(/\/+$/, "") === b.replace(/\/+$/, "");
}
