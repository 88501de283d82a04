//go:build integration && !portable

package frameworks

import (
	"encoding/binary"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
)

// A dnsServer answers UDP queries on loopback from its own A records.
type dnsServer struct {
	address string
	records sync.Map
}

func startDNS(t *testing.T) *dnsServer {
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { socket.Close() })
	s := &dnsServer{address: socket.LocalAddr().String()}
	go func() {
		for query := make([]byte, 1500); ; {
			n, client, err := socket.ReadFrom(query)
			if err != nil {
				return
			}
			socket.WriteTo(s.answer(query[:n]), client)
		}
	}()
	return s
}

func (s *dnsServer) set(name string, ip net.IP) { s.records.Store(name, ip.To4()) }

// answer returns the response to a query with one question, in the format of RFC 1035.
func (s *dnsServer) answer(query []byte) []byte {
	const headerBytes, typeA, nameError = 12, 1, 3
	var labels []string
	end := headerBytes
	for ; query[end] != 0; end += 1 + int(query[end]) {
		labels = append(labels, string(query[end+1:][:query[end]]))
	}
	// The query's ID, the flags of an authoritative response, the four counts, and the question.
	response := slices.Concat(query[:2], []byte{0x84, 0, 0, 1, 0, 0, 0, 0, 0, 0}, query[headerBytes:end+5])
	switch ip, known := s.records.Load(strings.Join(labels, ".")); {
	case !known:
		response[3] = nameError
	case binary.BigEndian.Uint16(query[end+1:]) == typeA:
		response[7] = 1
		// A pointer to the question's name, the type, the class IN, a TTL of 1 s, and the address with its length.
		response = slices.Concat(response, []byte{0xc0, headerBytes, 0, typeA, 0, 1, 0, 0, 0, 1, 0, 4}, ip.(net.IP))
	}
	return response
}
