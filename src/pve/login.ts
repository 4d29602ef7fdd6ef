/** Asks Proxmox whose login a ticket is (docs/dev/facts/proxmox.md#tickets-and-errors). */

import type { Reader } from "../host/host.ts";
import { fieldsOf, itemsOf, parseJson } from "../host/json.ts";

/** "unknown" means that Proxmox has given no answer. */
export type Login = "root" | "other-user" | "invalid" | "unknown";

/** This is pvedaemon. Unlike pveproxy's port, its port can be bound only by root. */
const API = "http://127.0.0.1:85/api2/json";

/** The signature covers the user. The ticket of a login that awaits its second factor has a "!" in that place. */
const TICKET = /^PVE:([^:!]{1,128}):[\dA-F]{8}::[\w+/=]{1,1400}$/;

export async function checkLogin(ticket: string, api = API): Promise<Login> {
  const user = TICKET.exec(ticket)?.[1];
  if (user === undefined) return "invalid";
  if (user !== "root@pam") return "other-user";
  const response = await fetch(`${api}/version`, {
    headers: { cookie: `PVEAuthCookie=${encodeURIComponent(ticket)}` },
    proxy: false,
    redirect: "error",
    signal: AbortSignal.timeout(10_000),
  }).catch(() => undefined);
  await response?.body?.cancel();
  return response?.status === 200 ? "root" : response?.status === 401 ? "invalid" : "unknown";
}

/** Whether root cannot log in without quorum. Of all second factors, only WebAuthn writes nothing to /etc/pve. */
export async function rootLoginNeedsQuorum(reader: Pick<Reader, "text">): Promise<boolean> {
  const users = fieldsOf(parseJson((await reader.text("/etc/pve/priv/tfa.cfg")) ?? "")).get("users");
  const factors = fieldsOf(fieldsOf(users).get("root@pam"));
  const has = (kind: string) =>
    itemsOf(factors.get(kind)).some((one) => fieldsOf(one).get("enable") !== false);
  return has("totp") && !has("webauthn");
}
