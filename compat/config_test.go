package compat

import (
	"strings"
	"testing"

	"tercet.dev/tercet/compat/internal/commands/render"
)

func TestConfigResetStat(t *testing.T) {
	s, addr := nodeServer(t)
	c := dial(t, addr)
	c.want("SET gone 1 PX 1", "+OK")
	waitFor(t, "the key to expire", func() bool { return c.do("SET", "k", "v") == "+OK" && s.backend.Keyspace().Expired == 1 })
	c.raw("XADD k * f v\r\nCONFIG RESETSTAT\r\n")
	if got := c.reply() + c.reply(); got != "-"+render.ErrWrongType+"+OK" {
		t.Fatal(got)
	}
	info := c.do("INFO", "stats", "errorstats")
	for _, want := range []string{"total_connections_received:0", "total_commands_processed:1", "expired_keys:0", "total_error_replies:0", "total_reads_processed:1"} {
		if !strings.Contains(info, want+"|") {
			t.Errorf("INFO lacks %s: %s", want, info)
		}
	}
	if strings.Contains(info, "errorstat_") {
		t.Errorf("INFO still counts errors: %s", info)
	}
}

// TestRepliesEchoLetterCase: where Valkey quotes an argument, it keeps the client's spelling.
func TestRepliesEchoLetterCase(t *testing.T) {
	_, addr := start(t, Options{})
	c := dial(t, addr)
	for _, option := range []string{"LIB-NAME", "Lib-Ver"} {
		if got := c.do("CLIENT", "SETINFO", option, "x y"); got != "-ERR "+option+" cannot contain spaces, newlines or special characters." {
			t.Error(got)
		}
	}
	for _, line := range []string{"acl cAt a b", "acl genPass 1 2", "acl lOg 1 2", "client unBlock 1 timeout x", "pubsub chAnnels a b", "slowlog gEt 1 2"} {
		words := strings.Fields(line)
		c.want(line, "-ERR unknown subcommand or wrong number of arguments for '"+words[1]+"'. Try "+strings.ToUpper(words[0])+" HELP.")
	}
	c.want("CONFIG GET DataBases", "*2|$9|DataBases|$2|16")
	c.want("CONFIG GET DataBase*", "*2|$9|databases|$2|16")
	c.want("CONFIG SET DataBases 3", "-ERR CONFIG SET failed (possibly related to argument 'DataBases') - can't set immutable config")
}
