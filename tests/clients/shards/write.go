// Writes numbered keys with the cluster client of go-redis. See ../run_shards.
package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

func main() {
	options := redis.ClusterOptions{Password: os.Getenv("PASSWORD")}
	for _, host := range strings.Fields(os.Getenv("HOSTS")) {
		options.Addrs = append(options.Addrs, host+":6379")
	}
	if authority := os.Getenv("CA"); authority != "" {
		os.Setenv("SSL_CERT_FILE", authority)
		options.TLSConfig = &tls.Config{}
	}
	client := redis.NewClusterClient(&options)
	for number := 1; ; time.Sleep(20 * time.Millisecond) {
		key := fmt.Sprintf("%s:%d", os.Args[1], number)
		if err := client.Set(context.Background(), key, number, 0).Err(); err != nil {
			fmt.Println(err)
			continue
		}
		fmt.Println("did", number)
		number++
	}
}
