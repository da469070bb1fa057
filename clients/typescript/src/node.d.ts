/** What is used of Node beside the web's own names, so that the build needs no packages. */

declare module 'node:crypto' {
  export function randomUUID(): string
}

declare module 'node:os' {
  export function uptime(): number
}
