// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

/** What an item command does, in the order of the codes. */
enum Verb { GET, SET, ADD, REPLACE, APPEND, PREPEND, REMOVE, TOUCH, INCREMENT, DECREMENT }
