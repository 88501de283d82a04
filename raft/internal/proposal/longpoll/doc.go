// Package longpoll holds the commands that wait in the leader's memory: long polls (Polls) and
// blocking pops (Pops). The batcher takes them out when an entry can serve them. R8 and R13 are
// invariants of raft/DESIGN.md.
package longpoll
