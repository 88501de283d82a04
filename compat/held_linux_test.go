//go:build !portable

package compat

import (
	"net"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/nodetest"
)

// silence makes the client's socket drop all packets, like a host that has died.
func (c *client) silence() {
	tcp := c.nc.(*net.TCPConn)
	tcp.SetKeepAlive(false)
	raw, _ := tcp.SyscallConn()
	raw.Control(func(fd uintptr) {
		testenv.Eventually(c.t, "the commands to be acknowledged", func() bool {
			unacknowledged, err := unix.IoctlGetInt(int(fd), unix.SIOCOUTQ)
			return err == nil && unacknowledged == 0
		})
		// No packet has this TTL. A socket filter would need root on some kernels.
		if err := unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MINTTL, 255); err != nil {
			c.t.Fatal(err)
		}
	})
}

func TestHeldPopOfASilentHostReturns(t *testing.T) {
	h := startHolding(t, nodetest.Start(t, 1)[0], func(s *Server) {
		s.holder.ConfirmAfter, s.holder.HostSilenceMax = time.Millisecond, 300*time.Millisecond
	})
	large := strings.Repeat("x", 6<<20) // it exceeds the sockets' buffers
	h.do("RPUSH", "k", large)
	slow := dial(t, h.addr)
	slow.send("LPOP", "k")
	h.awaitHolds(1)
	for i, job := range []string{"small", large} {
		dead := dial(t, h.addr)
		dead.blockOn(h.s, 1, "BRPOP q 0")
		dead.silence()
		h.do("RPUSH", "q", job)
		h.awaitReport("connection", float64(i+1))
		h.want("DEL q", ":1")
	}
	if got := slow.reply(); !strings.HasSuffix(got, large) {
		t.Errorf("the slow reader got %s", short(got))
	}
	h.wantSettled("LLEN k", ":0")
}

func TestJobPassesTheOtherConnectionsOfASilentHost(t *testing.T) {
	testenv.Integration(t)
	h := startHolding(t, nodetest.Start(t, 1)[0], func(s *Server) { s.holder.ConfirmAfter = time.Second })
	for i := range int64(5) {
		dead := dial(t, h.addr)
		dead.blockOn(h.s, i+1, "BRPOP q 0")
		dead.silence()
	}
	began := time.Now()
	h.want("RPUSH q a", ":1")
	h.want("BRPOP q 0", "*2|$1|q|$1|a")
	t.Logf("the job was hidden for %v", time.Since(began))
	h.awaitReport("connection", 1)
}

// Package test/frameworks runs the real libraries, which cannot be made to lose a reply.
func TestResetDoesNotConfirmAnUnacknowledgedReply(t *testing.T) {
	h := startHolding(t, nodetest.Start(t, 1)[0])
	w := h.worker("CLIENT SETINFO LIB-NAME jedis")
	w.blockOn(h.s, 1, "BRPOP q 0")
	w.silence()
	h.want("RPUSH q a", ":1")
	h.awaitHolds(1)
	w.reset()
	h.wantSettled("LLEN q", ":1")
}

// Jedis closes with a reset, and need not say its name.
func TestResetConfirmsAPopThatIsHeldOnlyForItsName(t *testing.T) {
	h := startHolding(t, nodetest.Start(t, 1)[0])
	for key, left := range map[string]string{"shop:queue:mail": ":0", "quiz:queue:named": ":1"} {
		h.want("RPUSH "+key+" a", ":1")
		w := h.worker("LPOP " + key)
		h.awaitHolds(1)
		w.reset()
		h.wantSettled("LLEN "+key, left)
	}

	w := dial(t, h.addr)
	w.blockOn(h.s, 1, "BLPOP shop:queue:high shop:queue:low 0")
	w.silence()
	h.want("RPUSH shop:queue:low a", ":1")
	h.awaitHolds(1)
	w.reset()
	h.wantSettled("LLEN shop:queue:low", ":1")
}
