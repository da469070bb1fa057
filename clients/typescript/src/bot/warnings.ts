/** Reports probable mistakes in code that can still run. */

/** Limits the memory and the output if a warning contains a generated name. */
const WARNINGS_MAX = 100
const CLEANUP =
  /\bConversationEndedError\b|\bfinally\s*[{(][^}]*\.(once|atMostOnce|say|post|shared|sendSignal|cancelReminder)\(/

export class Warnings {
  readonly #printed = new Set<string>()

  /** Prints each text once. */
  warn(text: string): void {
    if (this.#printed.has(text) || this.#printed.size >= WARNINGS_MAX) return
    this.#printed.add(text)
    console.warn(`botmesh: ${text}`)
  }

  /** Catches a misspelled option in a program that is not type-checked. */
  checkOptions(of: string, options: object, known: readonly string[]): void {
    for (const name of Object.keys(options)) {
      if (known.includes(name)) continue
      this.warn(`the unknown ${of} option "${name}" is ignored: use ${known.join(', ')}`)
    }
  }

  /** Reads the function's source, because a cancellation without `cleanup` runs none of its code. */
  checkCleanup(name: string, run: unknown): void {
    if (!CLEANUP.test(String(run))) return
    this.warn(
      `the finally and catch blocks of the conversation "${name}" do not run if it is canceled ` +
        'or times out: set its option cleanup to true, or to false if that is intended',
    )
  }
}
