/** A promise that reports when somebody awaits it. */

/**
 * The language makes `await` call `then` of a subclass of Promise, with both handlers. So do `return` in an async function,
 * `Promise.all`, and the code into which compilers turn `await`. `catch`, `finally` and `then` with one handler do not count,
 * but an `await` of their result does.
 */
export class WatchedPromise<T> extends Promise<T> {
  #onAwait: (() => void) | undefined;
  #inFinally = false;

  static of<T>(promise: Promise<T>, onAwait: () => void): Promise<T> {
    const watched = new WatchedPromise<T>((resolve, reject) => void promise.then(resolve, reject));
    watched.#onAwait = onAwait;
    return watched;
  }

  override then<A = T, B = never>(
    onValue?: ((value: T) => A | PromiseLike<A>) | null,
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    if (onValue && onError && !this.#inFinally) this.#onAwait?.();
    const derived = super.then(onValue, onError) as WatchedPromise<A | B>; // `then` keeps the class
    derived.#onAwait = this.#onAwait;
    return derived;
  }

  override finally(onEnd?: (() => void) | null): Promise<T> {
    this.#inFinally = true;
    try {
      return super.finally(onEnd);
    } finally {
      this.#inFinally = false;
    }
  }
}
