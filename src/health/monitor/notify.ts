import { connect } from "node:net";
import { clock } from "../../host/clock.ts";
import { line } from "../../host/json.ts";
import { trustedFetch } from "../../host/tls.ts";

export interface Message {
  /** One line. */
  readonly title: string;
  readonly text: string;
  readonly level: "good" | "danger" | "broken";
}

/** A way to people. Throws with a reason in words; that never holds the address, which is a secret. */
export interface Channel {
  readonly name: string;
  tell(message: Message): Promise<void>;
}

/**
 * Mail to root on this host, by its own mail server: Proxmox hands it to its notification system, or sends it on
 * (docs/facts/proxmox.md#mail-to-root). By SMTP, since the program sendmail needs a right that the monitor has not.
 */
export function mailToRoot(node: string, port = 25): Channel {
  return {
    name: "mail to root",
    tell: ({ title, text }) =>
      sendMail(port, [
        `EHLO localhost`,
        `MAIL FROM:<root@localhost>`,
        `RCPT TO:<root@localhost>`,
        "DATA",
        [
          `From: tailmox on ${node} <root@localhost>`,
          "To: root@localhost",
          `Subject: =?utf-8?B?${Buffer.from(title).toString("base64")}?=`,
          `Date: ${new Date(clock.now()).toUTCString().replace("GMT", "+0000")}`,
          "MIME-Version: 1.0",
          "Content-Type: text/plain; charset=utf-8",
          "Content-Transfer-Encoding: base64",
          "",
          ...(Buffer.from(text)
            .toString("base64")
            .match(/.{1,76}/g) ?? []),
          ".",
        ].join("\r\n"),
        "QUIT",
      ]),
  };
}

/** Says each line when the server has agreed to the one before (RFC 5321). */
function sendMail(port: number, lines: readonly string[]): Promise<void> {
  return new Promise((resolve, reject) => {
    const socket = connect({ host: "127.0.0.1", port, timeout: TELL_MS });
    const left = [...lines];
    let heard = "";
    const fail = (why: string) => {
      socket.destroy();
      reject(new Error(why));
    };
    socket.once("timeout", () => fail("the mail server on this node timed out"));
    socket.once("error", () => fail("cannot connect to a mail server on this node"));
    socket.once("close", () => reject(new Error("the mail server closed the connection")));
    socket.on("data", (data) => {
      heard += data.toString();
      const answer = /^(\d)\d\d(?: .*)?\r?\n/m.exec(heard);
      if (!answer) return;
      heard = "";
      if (answer[1] !== "2" && answer[1] !== "3")
        return fail(`the mail server rejected the message: ${line.parse(answer[0])}`);
      const next = left.shift();
      // After the answer to the end of the data the mail is the server's.
      if (next === "QUIT") resolve();
      if (next === undefined) socket.end();
      else socket.write(`${next}\r\n`);
    });
  });
}

const TELL_MS = 10_000;

/** ntfy by its own headers; all others take JSON: `content` is what Discord shows, `text` what Slack and Mattermost do. */
export function webhook(address: string): Channel {
  const url = new URL(address.replace(/^ntfy\+/, ""));
  const isNtfy = address.startsWith("ntfy+") || url.hostname.startsWith("ntfy.");
  return {
    name: "webhook",
    async tell({ title, text, level }) {
      const priority = { good: "default", danger: "high", broken: "urgent" }[level];
      const words = `${title}\n\n${text}`;
      const request = isNtfy
        ? { headers: { title: title.replace(/[^\x20-\x7e]/g, "?"), priority }, body: text }
        : {
            headers: { "content-type": "application/json" },
            body: JSON.stringify({ title, level, text: words, content: words.slice(0, 1_900) }),
          };
      await call(url, { ...request, method: "POST" });
    },
  };
}

/** Gives how the answer begins. Throws with a reason in words, which never holds the address. */
export async function call(url: URL, request: BunFetchRequestInit): Promise<string> {
  const signal = AbortSignal.timeout(TELL_MS);
  const response = await trustedFetch(url, { ...request, redirect: "manual", signal }).catch(() => {
    throw new Error(signal.aborted ? "no response within 10 s" : "the connection failed");
  });
  const body = response.body?.getReader();
  const first = await body?.read().catch(() => undefined);
  await body?.cancel().catch(() => undefined);
  if (!response.ok) throw new Error(`the server returned HTTP ${response.status}`);
  return new TextDecoder().decode(first?.value);
}

/** For the events of the page. */
export interface News {
  readonly ok: boolean;
  readonly words: string;
}

/** Keeps messages until they are delivered, and says once that a way does not work, and once that it does again. */
interface Outbox {
  add(message: Message): void;
  /** Tries what is left. Gives what is new about the ways, in words. */
  flush(): Promise<readonly News[]>;
}

export function openOutbox(channels: readonly Channel[]): Outbox {
  const ways = channels.map((channel) => ({ channel, left: [] as Message[], isBroken: false, rests: 0 }));
  return {
    add(message) {
      for (const { left } of ways) {
        left.push(message);
        // After weeks without the internet nobody wants to read all of it.
        if (left.length > MOST_LEFT) left.shift();
      }
    },
    async flush() {
      const news = await Promise.all(
        ways.map(async (way) => {
          if (way.rests > 0) {
            way.rests -= 1;
            return [];
          }
          const { channel, left, isBroken } = way;
          for (let next = left[0]; next !== undefined; next = left[0]) {
            try {
              await channel.tell(next);
              left.shift();
            } catch (error) {
              way.isBroken = true;
              way.rests = RESTS;
              const why = error instanceof Error ? error.message : "the reason is unknown";
              return isBroken
                ? []
                : [{ ok: false, words: `Alerts cannot be sent by ${channel.name}: ${why}` }];
            }
            way.isBroken = false;
          }
          return isBroken && !way.isBroken
            ? [{ ok: true, words: `Alerts are being sent by ${channel.name} again` }]
            : [];
        }),
      );
      return news.flat();
    },
  };
}

const MOST_LEFT = 20;
/** Rounds to wait after a failure. */
const RESTS = 3;
