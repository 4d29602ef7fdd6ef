import { z } from "zod";
import { run } from "../../../../src/host/run.ts";
import { csrfToken, signTicket } from "../../access/tickets.ts";
import { readClusterConf } from "../../cluster/config-file.ts";
import { valueAt } from "../../cluster/corosync-conf.ts";
import { CSRF_KEY, TICKET_KEY } from "../../cluster/node-files.ts";
import { PveError } from "../../errors.ts";
import { readText } from "../../node/files.ts";
import type { PveNode } from "../../node/pve-node.ts";
import type { Call, Handlers } from "../call.ts";

export const accessHandlers: Handlers = { "POST /access/ticket": login };

/**
 * root's password gives a ticket, or where root has a second factor one that is good for nothing but to answer it, which
 * is not played (docs/dev/facts/proxmox.md#tickets-and-errors). Nobody else logs in here.
 */
async function login({ node, params }: Call): Promise<unknown> {
  if (params["tfa-challenge"] !== undefined)
    throw new PveError("a second factor is asked for here, and never taken", { status: 501 });
  const now = Math.floor(Date.now() / 1000);
  const username = "root@pam";
  const known = params.username === username && (await isRootsPassword(node, String(params.password)));
  if (!known) throw new PveError("authentication failure", { status: 401 });
  const privateKey = await readText(node, TICKET_KEY);
  const secret = await readText(node, CSRF_KEY);
  if (!privateKey || !secret)
    throw new PveError(`unable to read file '${TICKET_KEY}' - No such file or directory`);
  const conf = await readClusterConf(node);
  const clustername = conf && valueAt(conf, "totem", "cluster_name");
  const factors = await secondFactors(node, username);
  const challenge = encodeURIComponent(JSON.stringify(factors));
  return {
    username,
    ticket: signTicket(factors ? `!tfa!${challenge}` : username, privateKey, now),
    ...(factors && { NeedTFA: 1 }),
    CSRFPreventionToken: csrfToken(username, secret, now),
    ...(clustername !== undefined && { clustername }),
  };
}

const tfaConfig = z.object({ users: z.record(z.string(), z.record(z.string(), z.unknown())) });

/** `{"totp":true}`: the kinds that a user has set up; undefined without any. sshd never asks for them. */
async function secondFactors(node: PveNode, user: string): Promise<Record<string, true> | undefined> {
  const text = await readText(node, "/etc/pve/priv/tfa.cfg");
  const own = text ? tfaConfig.parse(JSON.parse(text)).users[user] : undefined;
  return own && Object.fromEntries(Object.keys(own).map((kind) => [kind, true]));
}

/** libcrypt's own crypt(3) by way of Perl, which every Debian root has; both texts go by standard input. */
async function isRootsPassword(node: PveNode, password: string): Promise<boolean> {
  const hash = /^root:(\$[^:]+):/m.exec((await readText(node, "/etc/shadow")) ?? "")?.[1];
  if (hash === undefined || /[\n\0]/.test(password)) return false;
  const script = "chomp(my $p = <STDIN>); chomp(my $h = <STDIN>); exit(crypt($p, $h) eq $h ? 0 : 1);";
  const checked = await run(["perl", "-e", script], { input: `${password}\n${hash}\n`, timeoutMs: 30_000 });
  return checked.exitCode === 0;
}
