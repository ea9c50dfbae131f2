// Shows control, direction and zero-width characters as `\u202e`, so that an app's text cannot reorder or hide what follows.

// Not the joiners U+200C and U+200D: Persian and emoji need them.
const ACTIVE = /[\p{Cc}\p{Bidi_Control}\u200b\u2028\u2029\u2060\u206a-\u206f\ufeff\ufff9-\ufffb]/gu;

/** @param {string} text */
export function inert(text) {
  return text.replace(ACTIVE, (char) => `\\u${char.charCodeAt(0).toString(16).padStart(4, '0')}`);
}

/**
 * Reverses `inert`, so that a name that is copied from the page into a search field finds its lock.
 * @param {string} text
 */
export function fromInert(text) {
  return text.replace(/\\u([0-9a-f]{4})/g, (escape, digits) => {
    const char = String.fromCharCode(parseInt(digits, 16));
    return inert(char) === escape ? char : escape;
  });
}
