// Package proto defines the engine's commands, results, queries and answers, and their encodings. It holds no state.
//
// Encoded commands are in the Raft log, and the rest travels between nodes of different releases. Numbers are therefore append-only and
// a released encoding never changes; testdata/golden.txt has a vector of each. Decoders accept arbitrary bytes, and never allocate what
// a length field merely claims.
package proto
