// Package rowsync makes a Pebble database equal to one on another node, and sends and writes only
// what differs. The sender divides its rows into spans and describes each by size and checksum. The
// receiver fetches the spans in which it has other rows.
//
// The sender keeps no state, and its database must not change. Keys and bytes have a length prefix,
// and an empty key is no bound.
//
//	request   0 | from                      response  (to | size | checksum u64le)*
//	request   1 | skip | (from | to)*       response  a window of (key | value)*, after skip bytes
package rowsync
