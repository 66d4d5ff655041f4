// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

/** The steps of opening a stream. Only a node with a client key asks for the proof, or takes an opening. */
enum Phase { CONNECTING, GREETING, PROVING, READY }
