# Counts words: quorate mr run examples/word_count.py -i books -o counts


def map(path, line):
    for word in line.split():
        yield word, 1


def reduce(word, counts):
    yield word, sum(counts)


# Optional. Each map task adds up its own counts first, so that fewer pairs are sorted.
combine = reduce
