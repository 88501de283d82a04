// Package proposal carries a command from the node that received it into an entry of the leader's log, and its result back.
//
// A [Session] is a process's client session: it numbers commands and resends them until their outcome is known. A [Leader] takes the
// commands of all sessions, batches them into entries, parks long polls, and holds publishes until the required zones have them.
// Package command classifies commands, longpoll holds those that wait, and scripting runs scripts.
// None knows the Raft library. R1, R2 and so on are the invariants of raft/DESIGN.md.
package proposal
