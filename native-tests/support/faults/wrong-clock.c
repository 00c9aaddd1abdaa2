/*
 * An LD_PRELOAD library that shifts the real-time clock by OFFSET_S seconds (a compile-time constant).
 * Time namespaces cannot do this: they shift only the monotonic clocks (time_namespaces(7)).
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <semaphore.h>
#include <sys/time.h>
#include <time.h>

/* Declares `next` as the C library's version of a function. */
#define DECLARE_NEXT(name) \
	static __typeof__(name) *next; \
	if (!next) next = dlsym(RTLD_NEXT, #name)

int clock_gettime(clockid_t clock, struct timespec *now) {
	DECLARE_NEXT(clock_gettime);
	int result = next(clock, now);
	if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) now->tv_sec += OFFSET_S;
	return result;
}

int gettimeofday(struct timeval *now, void *zone) {
	DECLARE_NEXT(gettimeofday);
	int result = next(now, zone);
	if (result == 0) now->tv_sec += OFFSET_S;
	return result;
}

int timespec_get(struct timespec *now, int base) {
	return base == TIME_UTC && clock_gettime(CLOCK_REALTIME, now) == 0 ? base : 0;
}

time_t time(time_t *out) {
	struct timespec now;
	clock_gettime(CLOCK_REALTIME, &now);
	if (out) *out = now.tv_sec;
	return now.tv_sec;
}

/*
 * Converts an absolute deadline back to the kernel's clock. The clock of a condition variable cannot be queried, but
 * a monotonic time counts from boot and is far below 10^9 s.
 */
static struct timespec to_kernel_time(const struct timespec *deadline) {
	struct timespec result = *deadline;
	if (result.tv_sec > 1000000000) result.tv_sec -= OFFSET_S;
	return result;
}

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
	DECLARE_NEXT(pthread_cond_timedwait);
	struct timespec converted = to_kernel_time(deadline);
	return next(condition, mutex, &converted);
}

int sem_timedwait(sem_t *semaphore, const struct timespec *deadline) {
	DECLARE_NEXT(sem_timedwait);
	struct timespec converted = to_kernel_time(deadline);
	return next(semaphore, &converted);
}

int pthread_timedjoin_np(pthread_t thread, void **result, const struct timespec *deadline) {
	DECLARE_NEXT(pthread_timedjoin_np);
	struct timespec converted = to_kernel_time(deadline);
	return next(thread, result, &converted);
}
