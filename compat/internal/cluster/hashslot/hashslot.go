// Package hashslot maps keys to the hash slots of a Valkey cluster.
package hashslot

import "bytes"

// Count is the number of hash slots of a cluster.
const Count = 16384

var crc16Table = func() (t [256]uint16) {
	for i := range t {
		crc := uint16(i) << 8
		for range 8 {
			if crc&0x8000 != 0 {
				crc = crc<<1 ^ 0x1021
			} else {
				crc <<= 1
			}
		}
		t[i] = crc
	}
	return t
}()

// Of returns a key's hash slot. If the key has a non-empty hash tag in braces, only that is hashed.
func Of(key []byte) int {
	_, rest, _ := bytes.Cut(key, []byte("{"))
	if tag, _, ok := bytes.Cut(rest, []byte("}")); ok && len(tag) > 0 {
		key = tag
	}
	var crc uint16
	for _, b := range key {
		crc = crc<<8 ^ crc16Table[byte(crc>>8)^b]
	}
	return int(crc) % Count
}
