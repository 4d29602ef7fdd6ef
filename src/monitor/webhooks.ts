import { messageOf, UserError } from "../errors.ts";
import { urlLines, whyNoUrl } from "../state/settings/urls.ts";
import { type Message, serverOf, webhook } from "./notify.ts";

/** Parses a webhook file. Throws E_SECRET for a line that is not one URL, without quoting it, because it is a secret. */
export function parseWebhooks(text: string): string[] {
  const hooks = urlLines(text).map(({ number, url: hook }) => {
    const likely = whyNoUrl(hook.replace(/^ntfy\+/, ""));
    if (likely === undefined) return hook;
    throw new UserError("E_SECRET", `line ${number} of the webhook file is not a valid URL`, {
      likely,
      fix: "put one URL on each line; for a self-hosted ntfy server, write ntfy+https://push.example.com/topic",
    });
  });
  return [...new Set(hooks)];
}

/** The sentences for a plan that replaces the webhooks `before` with `after`. */
export function removalLines(before: readonly string[], after: readonly string[]): string[] {
  const removed = before.filter((hook) => !after.includes(hook));
  if (removed.length === 0) return [];
  const servers = removed.map(serverOf).join(", ");
  if (after.length === 0)
    return [`!! No URL remains, so all webhooks are removed (${servers}). Alerts go only to root by mail.`];
  return [
    removed.length === 1
      ? `!! 1 webhook is removed, because it is not in the file: ${servers}.`
      : `!! ${removed.length} webhooks are removed, because they are not in the file: ${servers}.`,
  ];
}

export interface WebhookTest {
  readonly server: string;
  /** Why the test message was not delivered, or null if the server accepted it. */
  readonly problem: string | null;
}

export function testMessage(node: string): Message {
  return {
    title: `Test of the tailmox monitor on ${node}`,
    text: "This is only a test. The cluster's alerts will arrive here.",
    level: "good",
  };
}

/** Sends a test message to each webhook, in the same way as an alert. It never throws. */
export function testWebhooks(hooks: readonly string[], node: string): Promise<WebhookTest[]> {
  return Promise.all(
    hooks.map(async (hook) => {
      const problem = await webhook(hook)
        .send(testMessage(node))
        .then(() => null, messageOf);
      return { server: serverOf(hook), problem };
    }),
  );
}
