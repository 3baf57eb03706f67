#!/usr/bin/env bash
# Compares the word count, the sort and a job of many small files of two binaries:
# benches/versions-mapreduce.sh OLD NEW [PAIRS] [SIZE]
#
# The binaries take turns, and the order changes from pair to pair. Their outputs must be equal. Needs GNU time.
set -euo pipefail
export LC_ALL=C
[ $# -ge 2 ] || { echo "usage: $0 OLD NEW [PAIRS] [SIZE]" >&2; exit 2; }
binaries=("$1" "$2")
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT

echo "seconds: old, new; speed of the new one; peak memory in MiB: old, new"
for job in "wc text" "sort records"; do
    read -r application kind <<< "$job"
    "$1" mr generate "$kind" --size "${4:-1G}" --to "$dir/input" > /dev/null
    sync
    for ((pair = 0; pair < ${3:-5}; pair++)); do
        for side in $((pair % 2)) $((1 - pair % 2)); do
            command time -f '%e %M' -o "$dir/time$side" \
                "${binaries[$side]}" mr run "$application" --input "$dir/input" --output "$dir/out" > /dev/null
            if ((pair == 0)); then cat "$dir"/out/part* | cksum > "$dir/sum$side"; fi
            rm -r "$dir/out"
        done
        cmp "$dir/sum0" "$dir/sum1"
        paste "$dir/time0" "$dir/time1" |
            awk -v job="$application" '{ printf "%s %7.2f %7.2f %6.3f %6d %6d\n", job, $1, $3, $1 / $3, $2 / 1024, $4 / 1024 }'
    done | tee "$dir/pairs"
    sort -n -k4 "$dir/pairs" | awk -v job="$application" '{ ratios[NR] = $4 }
        END { printf "%s median ratio %.3f\n", job, (ratios[int((NR + 1) / 2)] + ratios[int(NR / 2) + 1]) / 2 }'
    rm "$dir/input"
done

echo "10,000 small files through Hadoop Streaming. seconds: old, new; processor seconds: old, new; their ratio"
mkdir "$dir/small" "$dir/empty"
for ((file = 0; file < 10000; file++)); do echo "line $file" > "$dir/small/$file"; done
for ((pair = 0; pair < ${3:-5}; pair++)); do
    for side in $((pair % 2)) $((1 - pair % 2)); do
        (
            binary=$(realpath "${binaries[$side]}")
            cd "$dir/empty"
            eval "$("$binary" hadoop setup "$dir/hadoop$side")"
            command time -f '%e %U %S' -o "$dir/time$side" mapred streaming \
                -input "file://$dir/small" -output "file://$dir/out" -mapper cat -reducer 'wc -l' > /dev/null 2>&1
        )
        grep -q '^10000' "$dir"/out/part*
        rm -r "$dir/out"
    done
    paste "$dir/time0" "$dir/time1" |
        awk '{ printf "small %7.2f %7.2f %7.2f %7.2f %6.3f\n", $1, $4, $2 + $3, $5 + $6, ($5 + $6) / ($2 + $3) }'
done
