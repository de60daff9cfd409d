/* Prints the constants and layouts that a program compiles in from forebay.h. They are the same in every release. */
#include <stdio.h>

#include <forebay.h>

#define CONSTANT(name) printf(#name " is %ld\n", (long)(name))
#define STRUCT(name) printf(#name " has %zu bytes, aligned to %zu\n", sizeof(struct name), _Alignof(struct name))
#define FIELD(name, field) \
    printf(#name "." #field " has %zu bytes at %zu\n", sizeof(((struct name *)0)->field), offsetof(struct name, field))

int main(void) {
    CONSTANT(FOREBAY_QUEUE_DEPTH);
    CONSTANT(FOREBAY_READ);
    CONSTANT(FOREBAY_WRITE);

    STRUCT(forebay_request);
    FIELD(forebay_request, op);
    FIELD(forebay_request, file);
    FIELD(forebay_request, offset);
    FIELD(forebay_request, buffer);
    FIELD(forebay_request, length);
    FIELD(forebay_request, user_data);

    STRUCT(forebay_completion);
    FIELD(forebay_completion, user_data);
    FIELD(forebay_completion, result);

    STRUCT(forebay_stats);
    FIELD(forebay_stats, channel_bytes);
    FIELD(forebay_stats, kernel_bytes);
    FIELD(forebay_stats, system_calls);
    FIELD(forebay_stats, attached);
    return 0;
}
