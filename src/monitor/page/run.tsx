/** Runs a command on the node, and shows its plan, its questions and its progress. The page decides nothing itself. */

import { type ComponentChildren, createContext } from "preact";
import { useContext, useEffect, useRef, useState } from "preact/hooks";
import type { RunRequest, RunState } from "../runs/protocol.ts";
import { isRunnable } from "../runs/runnable.ts";
import type { ClusterView } from "../view.ts";
import { Command, Prose } from "./command.tsx";
import { Sign } from "./parts.tsx";
import { type Refusal, useRun } from "./run-data.ts";

const Start = createContext<((words: string[]) => void) | undefined>(undefined);

/** It is shown only for a command that the dashboard can run. */
export function RunButton({ command, label, isMain }: { command: string; label: string; isMain?: boolean }) {
  const start = useContext(Start);
  const [program, ...words] = command.split(" ");
  if (!start || program !== "tailmox" || !isRunnable(words)) return null;
  return (
    <button type="button" class={isMain ? "action main" : "action"} onClick={() => start(words)}>
      {label}
    </button>
  );
}

export function Runs({ view, children }: { view: ClusterView; children: ComponentChildren }) {
  const { run, refusal, send } = useRun();
  /** The command that the owner wants, until it has started. */
  const [wanted, setWanted] = useState<string[]>();
  const [isOpen, setOpen] = useState(false);
  const [isStarting, setStarting] = useState(false);
  const dialog = useRef<HTMLDialogElement>(null);
  const start = async (words: string[]) => {
    setWanted(words);
    setOpen(true);
    if (!isSecureContext) return;
    setStarting(true);
    if (await send({ kind: "start", words })) setWanted(undefined);
    setStarting(false);
  };
  useEffect(() => {
    if (isOpen) dialog.current?.showModal();
    else dialog.current?.close();
  }, [isOpen]);
  const show = () => {
    setWanted(undefined);
    setOpen(true);
  };
  const words = wanted ?? run?.words ?? [];
  return (
    <Start.Provider value={isSecureContext || view.secureUrl ? (given) => void start(given) : undefined}>
      {run && (
        <p class="card padded last-run">
          <code>tailmox {run.words.join(" ")}</code> {outcomeOf(run)}{" "}
          <button type="button" class="action" onClick={show}>
            Show
          </button>
        </p>
      )}
      {children}
      <dialog ref={dialog} aria-label="Command" onClose={() => setOpen(false)}>
        {isOpen && (
          <>
            <Command text={["tailmox", ...words].join(" ")} />
            {!wanted && run && <Output run={run} send={send} />}
            {!isSecureContext && view.secureUrl && (
              <p>
                Commands need HTTPS. <a href={view.secureUrl}>Open this page with HTTPS</a>
              </p>
            )}
            {isStarting ? (
              <p>Starting it on {view.asked}.</p>
            ) : (
              refusal && <Refused refusal={refusal} view={view} />
            )}
            <p class="buttons">
              {wanted && refusal && !isStarting && (
                <button type="button" class="action main" onClick={() => void start(wanted)}>
                  Try again
                </button>
              )}
              <button type="button" class="action" onClick={() => setOpen(false)}>
                Close
              </button>
            </p>
          </>
        )}
      </dialog>
    </Start.Provider>
  );
}

function outcomeOf({ question, exitCode }: RunState): string {
  if (exitCode === null)
    return question ? "waits for your answer." : "is running, also if you close this page.";
  return exitCode === 0 ? "has finished." : "has ended with an error, or was declined.";
}

function Refused({ refusal: { text, status }, view }: { refusal: Refusal; view: ClusterView }) {
  const address = view.members.find(({ here }) => here)?.address;
  return (
    <div role="alert">
      <p class="warning">{text}</p>
      {status === 401 && (
        <p>
          <a href={`https://${location.hostname}:8006/`} target="_blank" rel="noopener">
            Log in to Proxmox as root
          </a>
          , and then return to this tab.
          {view.verdict.mayFail === null && " Without quorum, Proxmox rejects TOTP codes and recovery keys."}
        </p>
      )}
      {status !== 409 && (
        <p class="quiet">
          You can also use a terminal: <code>ssh root@{address}</code>
        </p>
      )}
    </div>
  );
}

type Send = (request: RunRequest) => Promise<boolean>;

function Output({ run, send }: { run: RunState; send: Send }) {
  const { id, rows, question, exitCode } = run;
  return (
    <>
      <div role="log" class="output">
        {rows.map(({ id: key, style, text }) => (
          <p key={key} class={`row ${style}`}>
            {style === "ok" && <Sign level="good" />}
            {style === "warning" && <Sign level="danger" />}
            {style === "busy" && <Sign level="unknown" />}
            <span>
              <Prose text={text} />
            </span>
          </p>
        ))}
      </div>
      {question ? (
        <Question key={question.id} question={question} send={send} />
      ) : (
        <p role="status" class="outcome">
          <b>The command {outcomeOf(run)}</b>{" "}
          {exitCode === null && (
            <button type="button" class="action" onClick={() => void send({ kind: "stop", run: id })}>
              Stop after this step
            </button>
          )}
        </p>
      )}
    </>
  );
}

function Question({ question, send }: { question: NonNullable<RunState["question"]>; send: Send }) {
  const [typed, setTyped] = useState("");
  const answer = (text: string) => void send({ kind: "answer", question: question.id, text });
  return (
    <fieldset class="question">
      <legend>{question.text}</legend>
      {question.isTyped && (
        <input
          aria-label="Your answer"
          autocapitalize="none"
          autocomplete="off"
          maxLength={40}
          value={typed}
          onInput={({ currentTarget }) => setTyped(currentTarget.value)}
        />
      )}
      <p class="buttons">
        <button
          type="button"
          class="action main"
          disabled={question.isTyped && typed.trim() !== "yes"}
          onClick={() => answer(question.isTyped ? typed.trim() : "yes")}
        >
          {question.isTyped ? "Confirm" : "Yes"}
        </button>
        <button type="button" class="action" onClick={() => answer("no")}>
          No
        </button>
      </p>
    </fieldset>
  );
}
