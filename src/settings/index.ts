/* This feature changes the cluster's settings and applies them. Other features may use only what is listed here. */

export { changeSettings } from "./change.ts";
