package main

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"os"
	"strings"
	"time"

	"github.com/hibiken/asynq"
	"github.com/redis/go-redis/v9"
)

type failover redis.FailoverOptions

func (f failover) MakeRedisClient() any { return redis.NewFailoverClient((*redis.FailoverOptions)(&f)) }

// connection is the manual's recipe.
func connection() (asynq.RedisConnOpt, error) {
	ca, err := os.ReadFile(os.Getenv("VALKEY_CA"))
	roots, password := x509.NewCertPool(), os.Getenv("VALKEY_PASSWORD")
	roots.AppendCertsFromPEM(ca)
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: 500 * time.Millisecond}, Config: &tls.Config{RootCAs: roots}}
	return failover{
		MasterName: "mymaster", SentinelAddrs: strings.Split(os.Getenv("VALKEY_NODES"), ","),
		Password: password, SentinelPassword: password, Dialer: dialer.DialContext,
		ReadTimeout: 3 * time.Second, MaxRetries: -1, DialerRetries: 1,
	}, err
}
