package timing

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/test/harness"
)

// pipelineMax is how many repetitions of a case are sent at once, so that the time is the commands' and not that of waking processes.
const pipelineMax = 512

// A side is Tercet or Valkey.
type side struct {
	b    *testing.B
	name string
	conn *resptest.Conn
	servers
}

// exchange sends encoded commands, and reads that many replies, of which none may be an error.
func (s side) exchange(request []byte, replies int) {
	err := s.conn.Send(request)
	for ; replies > 0 && err == nil; replies-- {
		var reply resptest.Reply
		reply, err = resptest.Read(s.conn.In)
		if reply.Kind == '-' {
			s.b.Errorf("%s: %.80q: %s", s.name, request, reply.Text)
		}
	}
	if err != nil {
		s.b.Fatalf("%s: %.80q: %v", s.name, request, err)
	}
}

func (s side) do(commands ...[]string) {
	for batch := range slices.Chunk(commands, 200) {
		s.exchange(encode(batch), len(batch))
	}
}

func encode(commands [][]string) (request []byte) {
	for _, words := range commands {
		request = append(request, resptest.Encode(words...)...)
	}
	return request
}

// clients is how many connections send the commands that are not pipelined.
const clients = 32

// dial returns the side with a new connection.
func (s side) dial() side {
	s.conn = resptest.Dial(s.b, s.conn.RemoteAddr().String())
	return s
}

// parse splits each command into words.
func parse(commands []string, expand *strings.Replacer) (parsed [][]string) {
	for _, command := range commands {
		parsed = append(parsed, strings.Fields(expand.Replace(command)))
	}
	return parsed
}

// time returns the CPU time of a case in a database.
func (s side) time(c timedCase, db string) time.Duration {
	words := []string{"{100}", strings.Join(numbered("m%d", 0, 100), " "), "{db}", db, "{sha}", sha}
	if !c.waits {
		request := encode(parse(c.commands, strings.NewReplacer(words...)))
		return s.cost(s.b, func(n int) {
			for ; n > 0 && !s.b.Failed(); n -= pipelineMax {
				times := min(n, pipelineMax)
				s.exchange(bytes.Repeat(request, times), times*len(c.commands))
			}
		})
	}
	var each []func(n int)
	for i := range clients {
		own, commands := s.dial(), parse(c.commands, strings.NewReplacer(append(words, "{client}", strconv.Itoa(i))...))
		defer own.conn.Close()
		own.do([]string{"SELECT", db})
		each = append(each, func(n int) {
			for _, command := range slices.Repeat(commands, n) {
				own.do(command)
			}
		})
	}
	return s.cost(s.b, func(n int) {
		var running sync.WaitGroup
		for _, run := range each {
			running.Go(func() { run(n) })
		}
		running.Wait()
	}) / clients
}

func startValkey(b *testing.B) side {
	durable := []string{"--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"}
	primary := redistest.StartProgram(b, "valkey-server", durable...)
	s := side{b, "Valkey", resptest.Dial(b, primary.Addr()), servers{primary.Process().Pid}}
	for range 2 {
		replica := redistest.StartProgram(b, "valkey-server", append([]string{"--replicaof", fmt.Sprint("127.0.0.1 ", primary.Port)}, durable...)...)
		s.servers = append(s.servers, replica.Process().Pid)
	}
	s.do([]string{"SET", "ready", "1"}, []string{"WAIT", "2", "0"})
	return s
}

const script, sha = "return 1", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"

func BenchmarkCommands(b *testing.B) {
	const library = "#!lua name=one\nredis.register_function{function_name = 'one', callback = function() return 1 end, flags = {'no-writes'}}\n" +
		"redis.register_function('sum', function() local n = 0 for i = 1, 100000 do n = n + i % 7 * i end return 1 end)"
	c := harness.Start(b, harness.Options{})
	tercet, valkey := side{b, "Tercet", resptest.Dial(b, c.Leader().Valkey), serversOf(c)}, startValkey(b)
	cases, _ := readCases(b, "commands.txt")
	selected := regexp.MustCompile(*only)
	var rows []row
	for db, shape := range shapes {
		for _, s := range []side{valkey, tercet} {
			s.do([]string{"SCRIPT", "LOAD", script}, []string{"FUNCTION", "LOAD", "REPLACE", library}, []string{"SELECT", strconv.Itoa(db)})
			s.do(shape.fill()...)
		}
		for _, c := range cases {
			if selected.MatchString(c.name) {
				rows = append(rows, row{c.name, shape.name, tercet.time(c, strconv.Itoa(db)), valkey.time(c, strconv.Itoa(db))})
			}
		}
	}
	report(b, "Valkey", rows)
}
